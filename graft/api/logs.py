"""Lines of step output, their levels, and removal of repeated ones.

A member that takes over a remote job copies its log from the beginning.
"""

from __future__ import annotations

import re
from typing import Final

from attrs import field, frozen

from graft.utilities.caches import BoundedDict

TRACEBACK_NOTE = "the step raised an exception:"
"""The line in the `graft` stream that introduces the traceback at the end of a failed attempt."""

RESTART_NOTE = "the step started again"
"""The line in the `graft` stream that separates two attempts whose numbers do not, as after a crash or a rerun."""

MAX_LINES: Final = 50_000  # remembered; copies are adjacent unless the logs are being followed

LEVELS: Final = ("debug", "info", "warning", "error")
LEVEL_CHARS: Final = 120  # how far into a line its level may be named

_ESCAPE: Final = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b\n]*(?:\x07|\x1b\\)")
_LEVEL_NAMES: Final = {
    **dict.fromkeys(("trace", "debug"), "debug"),
    **dict.fromkeys(("info", "notice"), "info"),
    **dict.fromkeys(("warn", "warning"), "warning"),
    **dict.fromkeys(("error", "exception", "traceback", "failed", "critical", "fatal", "panic"), "error"),
}
_NAME: Final = "|".join(_LEVEL_NAMES)
_LEVEL: Final = re.compile(
    rf"\b({_NAME.upper()})\b"  # ERROR:root:…, FAILED tests/…
    rf"|(?:^|: )(?ai:({_NAME}))(?:\[\w+\])?:"  # main.c:3: warning: …
    rf"|\[(?ai:({_NAME})) *\]"  # [error]
    rf"|\b(?ai:(?:level|levelname|severity)\"?[=:] ?\"?({_NAME}))\b"  # logfmt and JSON
    r"|\w(Error|Exception|Warning)(?::|$)"  # KeyError: …
    r"|^(Traceback) \("
)


def without_escapes(text: str) -> str:
    """Remove a terminal's colour, cursor and hyperlink sequences."""
    return _ESCAPE.sub("", text) if "\x1b" in text else text


def has_level(text: str, lowest: str) -> bool:
    """Return whether a line's level is at least `lowest`, which may be "" to accept every line.

    Logs are plain text from any program, so the level is the first one that the line names, and otherwise `info`.
    """
    if not lowest:
        return True
    named = _LEVEL.search(without_escapes(text)[:LEVEL_CHARS])
    level = _LEVEL_NAMES[named[named.lastindex or 0].lower()] if named else "info"
    return lowest in LEVELS[: LEVELS.index(level) + 1]


@frozen(order=True)
class LogLine:
    """One line of a step's log. Lines sort by time.

    Attributes:
        time: When the line was written, as ISO 8601 in UTC with milliseconds.
        path: The path of the step.
        attempt: The attempt number, starting at 1.
        stream: `out`, `err`, `log` (Python logging) or `graft` (messages from the worker).
        text: The content, without a line ending.
        continues: True if `text` continues the previous line of the same stream.
        member: The member that ran the step, or "" if unknown.
    """

    time: str
    path: str = field(order=False)
    attempt: int = field(order=False)
    stream: str = field(order=False)
    text: str = field(order=False)
    continues: bool = field(order=False, default=False)
    member: str = field(order=False, default="")


def is_restart_marker(line: LogLine) -> bool:
    """Return whether a line only separates attempts, which a view of new output leaves out."""
    return (line.stream, line.text) == ("graft", RESTART_NOTE)


class ReplayFilter:
    """A filter for lines that another member has already reported, with the same step, attempt and timestamp."""

    def __init__(self) -> None:
        self._counts = BoundedDict[int, dict[str, int]](limit=MAX_LINES)  # by line and member

    def is_new(self, line: LogLine) -> bool:
        counts = self._counts.setdefault(hash((line.time, line.path, line.attempt, line.stream, line.text)), {})
        shown = max(counts.values(), default=0)  # a step can print the same text twice in a millisecond
        counts[line.member] = counts.get(line.member, 0) + 1
        return counts[line.member] > shown
