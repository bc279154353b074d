"""A job's log: the runner cuts it into numbered chunks of whole lines, and Graft appends them to the step's log."""

from __future__ import annotations

import threading
from collections.abc import Container
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from graft.executors.interface import JobStore
from graft.executors.jobs.records import log_name
from graft.worker.assignment import Assignment
from graft.worker.logs.redaction import Redactor
from graft.worker.logs.store import LogStore, open_log

CHUNK_BYTES: Final = 1 << 20


class LogSender:
    """The runner's side. `tail` has been read but not stored. Methods block and raise what the store does."""

    def __init__(self, store: JobStore, owner: str, key: str, file: Path) -> None:
        self._store, self._owner, self._key, self._file = store, owner, key, file
        self._offset = 0
        self.count = 0
        self.tail = b""

    def send(self, *, keep_tail: bool = False) -> None:
        """Store the new lines. With `keep_tail`, leave the last chunk for the report."""
        while True:
            if self.tail:  # a failed request may have taken effect, so its content must not change
                self._store.put(log_name(self._owner, self._key, self.count), self.tail)
                self.count, self.tail = self.count + 1, b""
            with suppress(OSError), self._file.open("rb") as file:
                file.seek(self._offset)
                data = file.read(CHUNK_BYTES) + file.readline()
                self.tail = data[: data.rfind(b"\n") + 1]
                self._offset += len(self.tail)
            if not self.tail or (keep_tail and len(self.tail) < CHUNK_BYTES):
                return


class LogReceiver:
    """Graft's side. Methods block, are thread-safe and may raise Unavailable.

    After a restart, the chunks that the log already has are skipped. Their timestamps make them unique.
    """

    def __init__(
        self, store: JobStore, owner: str, key: str, logs: LogStore, assignment: Assignment, redactor: Redactor | None
    ) -> None:
        self._store, self._owner, self._key = store, owner, key
        self._logs, self._assignment, self._redactor = logs, assignment, redactor
        self._count = 0
        self._unmatched: bytes | None = None  # the rest of the log as it was found; None until the first chunk
        self._lock = threading.RLock()

    def receive(self, listed: Container[str] | None = None) -> None:
        """Append the next chunks, as far as they are `listed`."""
        with self._lock:
            while True:
                name = log_name(self._owner, self._key, self._count)
                if (listed is not None and name not in listed) or (chunk := self._store.get(name)) is None:
                    return
                self._append(chunk)

    def finish(self, count: int, tail: bytes) -> None:
        """Append the rest of a log that has `count` chunks and a `tail`."""
        with self._lock:
            if self._count < count:
                self.receive()
            if tail and self._count <= count:
                self._append(tail)

    def _append(self, chunk: bytes) -> None:
        self._count += 1
        step = self._assignment
        if self._logs.directory is None:
            return
        if self._redactor and self._redactor.matches(chunk):  # the job knows only its own secrets
            lines = (line.split(b" ", 3) for line in chunk.split(b"\n"))
            chunk = b"\n".join(b" ".join([*prefix, self._redactor.redact(text)]) for *prefix, text in lines)
        if self._unmatched is None:
            self._unmatched = b""
            with suppress(OSError), open_log(self._logs.file(step.run_id, step.path), self._logs.key) as file:
                self._unmatched = file.read()
        chunk = chunk.removesuffix(b"\n") + b"\n"
        _, duplicate, self._unmatched = self._unmatched.partition(chunk)
        if not duplicate:
            with closing(self._logs.open_writer(step.run_id, step.path, step.attempt)) as log:
                log.append_lines(chunk)
