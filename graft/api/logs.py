"""The record for a line of step output."""

from __future__ import annotations

from attrs import field, frozen

TRACEBACK_NOTE = "the step raised an exception:"
"""The line in the `graft` stream that introduces the traceback at the end of a failed attempt."""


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
