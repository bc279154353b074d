"""Keys of a message that resemble a field which it omits, and which would silently get its default.

A message may have unknown keys, because its sender may be newer than the flow, or another company's webhook. Even `_id`
need not be meant for `id`, so a resemblance only gets a warning, unless a person has typed the message
(`graft.use_cases.operations.messages`). `graft.usercode.message_keys` searches Python classes, whose aliases a plan's
type does not show.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

from graft.plan.types import Type, head, problems
from graft.utilities.suggestions import most_similar

MAX_KEY: Final = 80  # characters that are compared and shown
MAX_DESCRIBED: Final = 3
MAX_COMPARISONS: Final = 200  # of an unknown key with an omitted field, in a member's search for typos
MIN_SIMILARITY: Final = 0.75  # as `difflib` measures it


class Misspelling(NamedTuple):
    """An unknown key, with the path that leads to it, and the omitted field that it resembles."""

    path: str
    field: str

    def __str__(self) -> str:
        return f"unknown field `{self.path}`; did you mean `{self.field}`?"


def key_path(path: str, key: str) -> str:
    return f"{path}.{key[:MAX_KEY]}" if path else key[:MAX_KEY]


def compare_keys(
    unknown: Iterable[str], omitted: Collection[str], path: str, *, finds_typos: bool = True
) -> Iterator[Misspelling]:
    """Yield the unknown keys of one record that resemble one of its omitted fields."""
    fields = {_normalize(name): name for name in omitted}
    for key in unknown if fields else ():
        normalized = _normalize(key)
        if normalized in fields:
            yield Misspelling(key_path(path, key), fields[normalized])
        elif finds_typos and (similar := most_similar(normalized[:MAX_KEY], fields, min_similarity=MIN_SIMILARITY)):
            yield Misspelling(key_path(path, key), fields[similar])


def _normalize(name: str) -> str:
    return name.casefold().replace("_", "").replace("-", "")


def describe_misspellings(misspellings: Iterable[Misspelling]) -> str:
    """Describe the first few, since a harmless resemblance must not hide a mistake. Return "" if there are none."""
    return " ".join(map(str, islice(misspellings, MAX_DESCRIBED)))


def find_misspellings_by_type(type_: Type, value: Any) -> Iterator[Misspelling]:
    """Yield the misspellings in a value that matches a type.

    This runs on a member's event loop, so its work is limited. In the records beyond that limit, it finds only the keys
    that differ from a field in case, `_` and `-`.
    """
    return _search(type_, value, "", _Budget())


class _Budget:
    """The comparisons that are left for one message."""

    def __init__(self) -> None:
        self._remaining = MAX_COMPARISONS

    def try_spend(self, comparisons: int) -> bool:
        if comparisons > self._remaining:
            return False
        self._remaining -= comparisons
        return True


def _search(type_: Type, value: Any, path: str, budget: _Budget) -> Iterator[Misspelling]:
    if isinstance(type_, str) or not isinstance(value, (dict, list)):
        return
    parts: Iterable[tuple[Type, Any, str]] = ()
    match head(type_):
        case "optional":
            parts = [(type_[1], value, path)]
        case "union":
            members = (member for member in type_[1:] if not problems(member, value))
            found = [list(_search(member, value, path, budget)) for member in members]
            yield from found[0] if found and all(found) else ()
        case "list" if isinstance(value, list):
            parts = ((type_[1], item, f"{path}[{index}]") for index, item in enumerate(value))
        case "table" if isinstance(value, dict):
            parts = ((type_[1], item, key_path(path, key)) for key, item in value.items())
        case "record" if isinstance(value, dict):
            fields = dict(type_[1])
            omitted = [name for name in fields if name not in value]
            unknown = [key for key in value if key not in fields]
            yield from compare_keys(unknown, omitted, path, finds_typos=budget.try_spend(len(unknown) * len(omitted)))
            parts = ((fields[key], item, key_path(path, key)) for key, item in value.items() if key in fields)
    for part in parts:
        yield from _search(*part, budget)
