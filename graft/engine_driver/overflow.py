"""Large results that find no room in memory. They wait in a file without a name until they can be recorded.

Attempts do not begin while results have no room (`Host`). But those that have begun, such as a thousand async functions
that wait for one server, may all end in the same turn of the loop.
"""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from graft.ids import StepKey
from graft.storage.failures import translate
from graft.worker import Assignment, Outcome
from graft.worker.spill_file import SpilledValue, SpillFile


class Overflow:
    """A queue of ended attempts, whose values are in a file in `directory`. Without a directory it takes none."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._file = SpillFile(directory)
        self._queue: dict[tuple[StepKey, int], tuple[Assignment, Outcome, SpilledValue]] = {}  # by step and token

    def __bool__(self) -> bool:
        return bool(self._queue)

    def __contains__(self, assignment: Assignment) -> bool:
        return (assignment.key, assignment.token) in self._queue

    def put(self, assignment: Assignment, outcome: Outcome) -> bool:
        """Returns whether it was taken. A small result is not, nor one that cannot be written."""
        spilled = self._file.put(outcome.value or b"")
        if spilled is not None:
            self._queue[assignment.key, assignment.token] = assignment, replace(outcome, value=None), spilled
        return spilled is not None

    def take(self) -> tuple[Assignment, Outcome]:
        """The one that has waited longest. Raises StorageError."""
        assert self._directory is not None, "the queue is empty"
        assignment, outcome, spilled = self._queue.pop(next(iter(self._queue)))
        try:
            return assignment, replace(outcome, value=self._file.take(spilled))
        except OSError as error:
            raise translate(error, self._directory) from error
