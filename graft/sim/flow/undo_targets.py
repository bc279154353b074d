"""Identification of the effect that an undo refers to, from what it sends.

A real service does not know which step an undo belongs to. It sees only the request, which must contain an identifier
(the idempotency key or a returned id) or a reference (a value from the original request, such as an order number).
The built-in models know no service's schema, so they accept either in any field.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl, unquote

from attrs import Factory, define

_ID_FIELD: Final = re.compile(r"(?i:(?:^|[_-])(?:id|key|ref|reference))$|[a-z]I[dD]$")
_TARGET_FIELD: Final = re.compile(r"(?i)(?:charge|payment|transaction)(?:_?id)?|message_?id")
_AMOUNT_FIELD: Final = re.compile(r"(?i)amount|cents|currency|price|total|quantity")
_URL: Final = re.compile(r"(?:\w+://[^/?]*)?([^?]*)\??(.*)", re.DOTALL)

Field = tuple[str, str]
"""The name and the text of a value."""


def fields(value: Any, name: str = "") -> Iterator[Field]:
    """Yield the strings and integers nested in a value, each with the name of its innermost field."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield from fields(item, key)
    elif isinstance(value, list):
        for item in value:
            yield from fields(item, name)
    elif type(value) in (str, int) and value != "":
        yield name, str(value)


def url_fields(url: str) -> list[Field]:
    """Return a URL's path segments, each named after the preceding one, and its query parameters."""
    path, query = _URL.findall(url)[0]
    segments = [unquote(segment) for segment in path.split("/") if segment]
    return [*zip(["", *segments], segments, strict=False), *parse_qsl(query)]


@define
class _Target:
    identifiers: set[str] = Factory(set)
    references: set[str] = Factory(set)

    def is_named_in(self, text: str) -> bool:
        """Return whether `text` contains a whole identifier: `ch_1` is not in `ch_12`, nor a key in its undo's key."""
        return any(
            name in text and re.search(rf"(?<![^\W_]){re.escape(name)}(?![\w\[]|\.undo)", text)
            for name in self.identifiers
        )


class UndoTargets:
    """The effects that one service has received, by idempotency key."""

    def __init__(self) -> None:
        self._targets: dict[str, _Target] = {}

    def __contains__(self, key: str) -> bool:
        return key in self._targets

    def add_request(self, key: str, sent: list[Field]) -> None:
        target = self._targets.setdefault(key, _Target({key}))
        target.references.update(text for name, text in sent if not _AMOUNT_FIELD.search(name))

    def add_response(self, key: str, response: Any) -> None:
        for name, text in fields(response):
            if not name or _ID_FIELD.search(name):
                self._targets[key].identifiers.add(text)
            elif not _AMOUNT_FIELD.search(name):
                self._targets[key].references.add(text)

    def find(self, intended: str, sent: list[Field]) -> str:
        """Return the key of the effect that an undo refers to, or "". The `intended` effect wins a tie."""
        targets = {intended: _Target({intended})} | self._targets
        text = "\n".join(text for _, text in sent)
        if named := next((key for key, target in targets.items() if target.is_named_in(text)), ""):
            return named
        if intended not in self:
            return ""  # its request never arrived, so a shared value proves nothing
        values = explicit_targets(sent) or {text for _, text in sent}
        best = max(targets, key=lambda key: len(values & targets[key].references))
        return best if values & targets[best].references else ""


def explicit_targets(sent: list[Field]) -> set[str]:
    """Return the values of fields such as `charge_id`, which take precedence over other references."""
    return {text for name, text in sent if _TARGET_FIELD.fullmatch(name)}
