"""The error for a replay that does not match its journal, and the description of what differs."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import zip_longest
from typing import Any, Final, NamedTuple

import msgspec

from graft.errors import GraftError
from graft.plan.tags import displayed, tag_body, view
from graft.values.classes import ALIAS_HINT

PYTHON_VERSION: Final = 100 * sys.version_info.major + sys.version_info.minor
"""This interpreter, as in `Call.python`."""

MAX_EXCERPT: Final = 60  # characters of each value
EXCERPT_CONTEXT: Final = 20  # characters before the first one that differs
_ABSENT: Final = object()
_RULE: Final = (
    "an async flow must make the same calls on every replay: move clocks, randomness, files and variables of the "
    "environment into tasks, and sort sets; if you have edited the flow, put the change under `graft.patched`"
)
_EDIT_RULE: Final = (
    "an edit must keep the calls that a run has made, so put the change under `graft.patched`; if the flow is "
    "unchanged there, move clocks, randomness, files and variables of the environment into tasks, and sort sets"
)


class Diverged(GraftError):
    """A replay does not match the journal.

    Attributes:
        needs_details: With the `details` of the journal's entry, the call may match, or the difference can be named.
    """

    needs_details = False


class InvalidOptions(Diverged):
    """A step has invalid options. Only other code can fix that, so the run parks as if it had diverged.

    Failing it instead would undo its finished steps because of a typo.
    """


class SendStopped(Diverged):
    """The function of an app's flow was about to send on a connection. The run parks, as for `InvalidOptions`."""


def describe_mismatch(difference: str, earlier: str, now: str) -> str:
    """Return the message of a divergence. Any `difference` comes first, since the abbreviated calls may look equal."""
    return "the flow does not match its history: " + "; ".join(filter(None, (difference, earlier, now)))


def diverged(recorded: str, replayed: str, difference: str, recorded_pythons: set[int], *, is_edited: bool) -> Diverged:
    """Return the error for a function that did `recorded` earlier, and does `replayed` now."""
    message = describe_mismatch(difference, f"earlier, {recorded}", f"now, {replayed}")
    rule = _EDIT_RULE if is_edited else _RULE
    others = sorted(recorded_pythons - {0, PYTHON_VERSION})
    if not others:
        return Diverged(message, hint=rule)
    earlier = " and ".join(map(_version_text, others))
    message += f"; it was recorded on Python {earlier}, and this is Python {_version_text(PYTHON_VERSION)}"
    hint = f"asyncio and arithmetic change between versions, so try to finish the run on Python {earlier}. Otherwise, "
    return Diverged(message, hint=hint + rule)


def renamed(key: str, recorded: str, replayed: str) -> Diverged:
    """Return the error for JSON that a changed class converts to another member or field."""
    message = f"the flow does not match its history: it has received JSON in which `{key}` was `{recorded}`"
    hint = "keep the numbers of an enum's members, and the order of a named tuple's fields, while runs need them"
    return Diverged(f"{message}, but that is now `{replayed}`", hint=hint)


def _version_text(version: int) -> str:
    return f"{version // 100}.{version % 100}"


class _Difference(NamedTuple):
    path: str
    recorded: Any
    replayed: Any


def describe_arguments(recorded: dict[str, Any], replayed: dict[str, Any]) -> str:
    """Describe the first difference between two tables of stored arguments, or return "" if they are equal."""
    first = next(_differences(recorded, replayed, ""), None)
    if first is None:
        return ""
    return _describe(first._replace(path=first.path.removeprefix(".")))


def describe_templates(recorded: bytes, replayed: bytes) -> str:
    """Describe the first difference between the actions of two templates, such as the `env` of a command."""
    earlier = _action_of(recorded)
    now = _action_of(replayed)
    for key in earlier | now:
        # The paths within an expression's tree would mean nothing to a user.
        whole = _Difference(key, earlier.get(key, _ABSENT), now.get(key, _ABSENT))
        for first in _differences(whole.recorded, whole.replayed, ""):
            if first.recorded is _ABSENT or first.replayed is _ABSENT:
                # Without its path, an added or removed item would read as if the whole key were missing.
                return _describe(whole)
            return _describe(first._replace(path=key))
    return ""


def _action_of(template: bytes) -> dict[str, Any]:
    action: dict[str, Any] = msgspec.json.decode(template)["plan"]["blocks"][0]["nodes"][0]["action"]
    return action


def _differences(recorded: Any, replayed: Any, path: str) -> Iterator[_Difference]:
    """Yield the innermost parts in which two stored values differ."""
    if _canonical(recorded) == _canonical(replayed):
        return
    if _type_of(recorded) == _type_of(replayed):
        earlier = view(recorded, lambda _: None)
        now = view(replayed, lambda _: None)
        if type(earlier) is dict and type(now) is dict:
            for key in earlier | now:
                yield from _differences(earlier.get(key, _ABSENT), now.get(key, _ABSENT), f"{path}.{key}")
        elif type(earlier) is list and type(now) is list:
            for index in range(max(len(earlier), len(now))):
                yield from _differences(_item(earlier, index), _item(now, index), f"{path}[{index}]")
    yield _Difference(path, recorded, replayed)


def _canonical(stored: Any) -> bytes:
    return b"" if stored is _ABSENT else msgspec.json.encode(stored, order="sorted")


def _item(items: list[Any], index: int) -> Any:
    return items[index] if index < len(items) else _ABSENT


def _type_of(stored: Any) -> str:
    body = tag_body(stored)
    if body is None:
        return type(stored).__name__
    name = body.get("type")
    return name if isinstance(name, str) and name else str(body["codec"])


def _describe(difference: _Difference) -> str:
    path, recorded, replayed = difference
    earlier = _text(recorded)
    now = _text(replayed)
    if earlier != now:
        first = next(index for index, (old, new) in enumerate(zip_longest(earlier, now)) if old != new)
        start = max(0, first - EXCERPT_CONTEXT)
        return f"`{path}` was {_excerpt(earlier, start)}, and is now {_excerpt(now, start)}"
    if _type_of(recorded) != _type_of(replayed):
        change = f"`{path}` had the type {_type_of(recorded)}, and now has {_type_of(replayed)}"
        if ":" in _type_of(recorded) and ":" in _type_of(replayed):
            return f"{change}; {ALIAS_HINT}"
        return change
    return f"`{path}`, which is {_excerpt(now, 0)}, has other content or is encoded differently"


def _text(stored: Any) -> str:
    return "absent" if stored is _ABSENT else msgspec.json.encode(displayed(stored)).decode()


def _excerpt(text: str, start: int) -> str:
    if len(text) <= MAX_EXCERPT:
        return text
    end = start + MAX_EXCERPT
    before = "…" if start else ""
    after = "…" if end < len(text) else ""
    return f"{before}{text[start:end]}{after}"
