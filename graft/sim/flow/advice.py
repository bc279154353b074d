"""Advice: a change to a flow that its simulation suggests, although no invariant requires it."""

from __future__ import annotations

from typing import Any

from attrs import asdict, frozen


@frozen
class Advice:
    """A suggested change to a flow.

    Attributes:
        rule: The kind of problem, such as `missing_retry`.
        step: The name of the step to change, or "" for the flow itself.
        message: What the simulation observed.
        fix: What to change.
        runs: The number of affected runs.
        key: The setting to change, such as `timeout`.
        is_warning: True for a probable bug, which fails `--strict`. Other advice is a suggestion.
        command: The command that shows an affected run, or "".
        rank: The position in the report, from 1 for the most important.
        file: The file that defines the step, or "" if it is unknown.
        line: The line of the setting, or else of the step.
        source_line: The text of that line.
    """

    rule: str
    step: str
    message: str
    fix: str
    runs: int = 0
    key: str = ""
    is_warning: bool = False
    command: str = ""
    rank: int = 0
    file: str = ""
    line: int = 0
    source_line: str = ""

    @property
    def location(self) -> str:
        """The location as `FILE:LINE`, or ""."""
        return f"{self.file}:{self.line}" if self.file else ""

    def record(self) -> dict[str, Any]:
        """Return the JSON form."""
        return asdict(self)
