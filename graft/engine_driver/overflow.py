"""Spilling of large results to an anonymous file until they can be recorded.

`Host` stops starting attempts when results exceed its memory budget. Attempts that are already running can still finish
all at once, such as a thousand async functions waiting for one server.
"""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from graft.ids import StepKey
from graft.keys.file_keys import file_key
from graft.storage.failures import translate
from graft.worker import Assignment, Outcome
from graft.worker.spill_file import SpilledValue, SpillFile


class Overflow:
    """A queue of outcomes whose values are spilled to `directory`. It accepts nothing without a directory."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._file = SpillFile(directory, file_key(directory and directory / "files"))
        self._queue: dict[tuple[StepKey, int], tuple[Assignment, Outcome, SpilledValue]] = {}  # by step and token

    def __bool__(self) -> bool:
        return bool(self._queue)

    def __contains__(self, assignment: Assignment) -> bool:
        return (assignment.key, assignment.token) in self._queue

    def put(self, assignment: Assignment, outcome: Outcome) -> bool:
        """Spill an outcome. Return False if its value is small or cannot be written."""
        spilled = self._file.put(outcome.value or b"")
        if spilled is not None:
            self._queue[assignment.key, assignment.token] = assignment, replace(outcome, value=None), spilled
        return spilled is not None

    def take(self) -> tuple[Assignment, Outcome]:
        """Pop the oldest outcome, or raise StorageError."""
        assert self._directory is not None, "the queue is empty"
        assignment, outcome, spilled = self._queue.pop(next(iter(self._queue)))
        try:
            return assignment, replace(outcome, value=self._file.take(spilled))
        except OSError as error:
            raise translate(error, self._directory) from error
