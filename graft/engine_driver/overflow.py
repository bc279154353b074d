"""Large results that find no room in memory. They wait in a file without a name until they can be recorded.

Attempts do not begin while results have no room (`Host`). But those that have begun, such as a thousand async functions
that wait for one server, may all end in the same turn of the loop.
"""

from __future__ import annotations

import os
import tempfile
from pathlib import Path
from typing import IO, Final

from msgspec.structs import replace

from graft.ids import StepKey
from graft.storage.failures import translate
from graft.worker import Assignment, Outcome

LEAST_BYTES: Final = 16 << 10  # smaller results stay in memory: those of all slots together are few


class Overflow:
    """A queue of ended attempts, whose values are in a file in `directory`. Without a directory it takes none."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._file: IO[bytes] | None = None  # while the queue is not empty
        # By step and token, oldest first; each with the offset and size of its value.
        self._queue: dict[tuple[StepKey, int], tuple[Assignment, Outcome, int, int]] = {}

    def __bool__(self) -> bool:
        return bool(self._queue)

    def __contains__(self, assignment: Assignment) -> bool:
        return (assignment.key, assignment.token) in self._queue

    def put(self, assignment: Assignment, outcome: Outcome) -> bool:
        """Returns whether it was taken. A small result is not, nor one that cannot be written."""
        value = outcome.value
        if value is None or len(value) < LEAST_BYTES or self._directory is None:
            return False
        try:
            self._file = self._file or tempfile.TemporaryFile(dir=self._directory, buffering=0)  # noqa: SIM115
            offset = self._file.tell()
            is_taken = self._file.write(value) == len(value)
        except OSError:
            is_taken = False
        if is_taken:
            self._queue[assignment.key, assignment.token] = assignment, replace(outcome, value=None), offset, len(value)
        self._close_if_empty()
        return is_taken

    def take(self) -> tuple[Assignment, Outcome]:
        """The one that has waited longest. Raises StorageError."""
        assert self._file is not None, "the queue is empty"
        assert self._directory is not None
        assignment, outcome, offset, size = self._queue.pop(next(iter(self._queue)))
        try:
            return assignment, replace(outcome, value=os.pread(self._file.fileno(), size, offset))
        except OSError as error:
            raise translate(error, self._directory) from error
        finally:
            self._close_if_empty()

    def _close_if_empty(self) -> None:
        if self._file is not None and not self._queue:
            self._file.close()
            self._file = None
