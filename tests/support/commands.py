"""The result of an in-process command."""

from __future__ import annotations

from typing import NamedTuple, Protocol


class CommandResult(NamedTuple):
    code: int
    out: str
    err: str


class Graft(Protocol):
    """The `graft` fixture, which invokes a command like the installed script."""

    def __call__(self, *argv: str) -> CommandResult: ...
