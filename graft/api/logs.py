"""Lines of step output, and removal of repeated ones.

A member that takes over a remote job copies its log from the beginning.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from attrs import field, frozen

TRACEBACK_NOTE = "the step raised an exception:"
"""The line in the `graft` stream that introduces the traceback at the end of a failed attempt."""

MAX_LINES: Final = 50_000  # remembered; copies are adjacent unless the logs are being followed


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


class ReplayFilter:
    """A filter for lines that another member has already reported, with the same step, attempt and timestamp."""

    def __init__(self) -> None:
        self._counts: OrderedDict[int, dict[str, int]] = OrderedDict()  # by line and member

    def is_new(self, line: LogLine) -> bool:
        counts = self._counts.setdefault(hash((line.time, line.path, line.attempt, line.stream, line.text)), {})
        if len(self._counts) > MAX_LINES:
            self._counts.popitem(last=False)
        shown = max(counts.values(), default=0)  # a step can print the same text twice in a millisecond
        counts[line.member] = counts.get(line.member, 0) + 1
        return counts[line.member] > shown
