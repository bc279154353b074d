"""Removal of repeated log lines. A member that takes over a remote job copies its log from the beginning."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from graft.api.logs import LogLine

MAX_LINES: Final = 50_000  # remembered; copies are adjacent unless the logs are being followed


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
