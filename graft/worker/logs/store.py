"""Step logs, stored as one file per step in `<directory>/<run>/<path>.log`.

Each line is `TIME ATTEMPT STREAM TEXT`, so the files work with `grep` and `less`::

    2025-11-22T21:05:00.123Z 1 out downloading
    2025-11-22T21:05:00.350Z 1 err+ … the rest of a very long line

The streams are `out`, `err`, `log` for `ctx.log()` or a command's services, and `graft` for Graft's own messages. A `+`
marks the rest of the stream's previous line. Text is stored as raw bytes and decoded by readers. We rejected JSON
Lines, which quadruples the size of short lines and needs a tool to read.

A failure to write the log never fails the step.

A step can replace its log with a pipe, or with a link to one of the member's files.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import hashlib
import heapq
import os
import re
import shutil
import stat
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import cached_property
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO
from urllib.parse import quote, unquote

from graft.api.logs import RESTART_NOTE, LogLine
from graft.platform.disks import sync_file
from graft.platform.files import read_file, sync_directory
from graft.security.keys.file_keys import file_key
from graft.utilities.caches import BoundedDict
from graft.worker.logs.redaction import RedactedStream, Redactor


def open_regular(path: Path | str, flags: int) -> int:
    """Open a regular file. Anything else counts as missing."""
    try:
        fd = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o644)
    except OSError as error:
        if error.errno not in (errno.ELOOP, errno.ENXIO):
            raise
    else:
        if stat.S_ISREG(os.fstat(fd).st_mode):
            return fd
        os.close(fd)
    raise FileNotFoundError(errno.ENOENT, "not a regular file", str(path))


def open_log(path: Path | str, key: bytes) -> BinaryIO:
    """Open a log's text for reading. `key` is empty if logs are not encrypted."""
    file = open(path, "rb", opener=open_regular)  # noqa: SIM115 - the caller closes it
    if not key:
        return file
    from graft.worker.logs.encryption import decrypt_log

    return decrypt_log(key, file)


def text_size(path: Path | str, status: os.stat_result, key: bytes) -> int:
    """Return the size of a log's text, given the file's status."""
    if not key:
        return status.st_size
    with open_log(path, key) as file:
        return file.seek(0, os.SEEK_END)


if TYPE_CHECKING:
    from graft.worker.logs.encryption import LogEncryptor

MAX_BYTES = 64 * 1024 * 1024  # per step
MAX_RUN_BYTES = 512 * 1024 * 1024  # per run and member
MAX_PARTIAL = 16 * 1024  # longer lines are split
TAIL_BYTES = 2 * MAX_PARTIAL  # enough to contain a line ending
BLOCK_BYTES = 8 * 1024  # read size
COUNTED_RUNS = 1024  # runs whose log size is cached
MAX_NAME = 200  # bytes of a file name; file systems allow 255

GRAFT_STREAM = "graft"  # the stream for Graft's messages, which are already redacted

TRASH_PREFIX = ".removed-"
ORIGIN_FILE = ".origin"

_ORIGIN = re.compile(rb"[0-9a-f]{16}")
_LINE = re.compile(rb"(\S{20,32}) (\d{1,9}) (out|err|log|graft)(\+?) ?(.*)", re.DOTALL)


class RunLogQuota:
    """A run's log quota. Several processes may write its logs, so the files are re-measured periodically."""

    def __init__(self, directory: Path, max_bytes: int) -> None:
        self._directory, self.max_bytes = directory, max_bytes
        self._lock = threading.RLock()
        self._remaining = 0  # bytes that may be written before the files are measured again

    def copy(self) -> RunLogQuota:
        return RunLogQuota(self._directory, self.max_bytes)

    def reserve(self, count: int) -> bool:
        """Try to reserve `count` bytes, and return whether they fit."""
        with self._lock:
            if count > self._remaining:
                available = max(0, self.max_bytes - self._size())
                self._remaining = max(min(available, count), available // 2)
            if count > self._remaining:
                return False
            self._remaining -= count
            return True

    def _size(self) -> int:
        try:
            with os.scandir(self._directory) as files:
                return sum(file.stat().st_size for file in files)
        except OSError:
            return 0


class StepLog:
    """A thread-safe writer for one attempt's log. The file is opened on the first write.

    Without a file, the formatted lines go to `forward`, or are discarded.
    """

    def __init__(
        self,
        file: Path | None,
        attempt: int,
        redactor: Redactor | None = None,
        *,
        max_bytes: int = MAX_BYTES,
        run: RunLogQuota | None = None,
        wall: Callable[[], float] = time.time,
        key: bytes = b"",
        forward: Callable[[bytes], None] | None = None,
    ) -> None:
        self._forward = forward
        self._file, self._run, self._key = file, run, key
        self._encryptor: LogEncryptor | None = None
        self._attempt = attempt
        self._redactor = redactor
        self.redact_others: Callable[[bytes], bytes] = bytes  # removes the secrets of other attempts
        self._max_bytes = max_bytes
        self._wall = wall
        self._fd: int | None = None
        self._remaining = max_bytes
        self._streams: dict[tuple[str, str], _Stream] = {}
        self._lock = threading.RLock()  # a finalizer may print during a write
        self._pid = os.getpid()
        self._closed = file is None and forward is None

    def write(self, stream: str, data: bytes, source: str = "") -> None:
        """Write output, buffering any incomplete line. `source` distinguishes concurrent writers to a stream."""
        if self._closed or not data:
            return
        if os.getpid() != self._pid:
            self._reset_after_fork()
        with self._lock:
            state = self._streams.get((stream, source))
            if state is None:
                state = self._streams[stream, source] = _Stream(
                    stream, None if stream == GRAFT_STREAM else self._redactor
                )
            self._emit(state, state.feed(data))

    def _reset_after_fork(self) -> None:
        """Reset the locks and partial lines, whose owning threads do not exist in a fork."""
        self._pid, self._lock, self._streams = os.getpid(), threading.RLock(), {}
        self._run = self._run and self._run.copy()
        if self._forward is not None:
            self._closed = True  # only the parent has the connection
        if self._key:
            self._fd = None  # a shared descriptor would share its file lock

    def note(self, text: str, stream: str = GRAFT_STREAM) -> None:
        """Write a message from Graft or `ctx.log()`."""
        self.write(stream, text.encode("utf-8", "replace") + b"\n")

    def append_lines(self, data: bytes) -> None:
        """Write complete lines that another `StepLog` has already formatted and redacted."""
        with self._lock:
            self._append(data)

    def flush(self) -> None:
        """Write incomplete lines. Later output begins a new line."""
        if os.getpid() != self._pid:
            self._reset_after_fork()
        with self._lock:
            if not self._closed:
                for state in self._streams.values():
                    self._emit(state, state.finish())

    def close(self) -> None:
        """Flush and close the file. Idempotent."""
        self.flush()
        with self._lock:
            self._closed = True
            if self._fd is not None:
                with contextlib.suppress(OSError):  # network file systems report write errors here
                    os.close(self._fd)
                self._fd = None

    def _emit(self, state: _Stream, chunks: list[tuple[bytes, bool]]) -> None:
        for chunk, continues in chunks:
            body = self.redact_others(chunk)
            prefix = b"%s %d %s%s " % (self._time(), self._attempt, state.label, b"+" if continues else b"")
            first_end = body.find(b"\n") if continues else -1
            if first_end >= 0:  # only the first line continues an earlier one
                plain = prefix.replace(b"+ ", b" ", 1)
                rest = body[first_end + 1 :].replace(b"\n", b"\n" + plain)
                self._append(prefix + body[: first_end + 1] + plain + rest + b"\n")
            else:
                self._append(prefix + body.replace(b"\n", b"\n" + prefix) + b"\n")

    def _append(self, data: bytes) -> None:
        if self._forward is not None and not self._closed:
            self._forward(data)
            self._remaining -= len(data)
            self._closed = self._remaining < 0  # the receiver notes that the log is full
            return
        if self._closed or not self._open():
            return
        assert self._fd is not None
        size = len(data) if self._encryptor is None else self._encryptor.stored_size(data)
        is_full = size > self._remaining
        if is_full:
            data = data[: data.rfind(b"\n", 0, self._remaining) + 1] + self._full_note("step", self._max_bytes)
        elif self._run is not None and not self._run.reserve(size):
            is_full, data = True, self._full_note("run", self._run.max_bytes)
        self._remaining -= size
        try:
            if self._encryptor is not None:
                self._encryptor.append(data)
            elif os.write(self._fd, data) < len(data):
                self._report_disk_full(self._fd)
        except OSError:
            with contextlib.suppress(OSError):
                self._report_disk_full(self._fd)
        self._closed = self._closed or is_full

    def _report_disk_full(self, fd: int) -> None:
        """Overwrite the last lines with a notice that the disk is full."""
        self._closed = True
        if self._key:
            return  # readers skip a torn frame
        note = self._graft_line("no space left on the disk; further output is discarded")
        size = os.fstat(fd).st_size
        start = max(0, size - TAIL_BYTES)
        last = os.pread(fd, TAIL_BYTES, start)
        os.ftruncate(fd, start + last.rfind(b"\n", 0, max(0, len(last) - len(note))) + 1)
        os.write(fd, note)

    def _open(self) -> bool:
        if self._fd is not None:
            return True
        assert self._file is not None
        flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        try:
            try:
                self._fd = open_regular(self._file, flags)
            except FileNotFoundError:
                self._file.parent.mkdir(parents=True, exist_ok=True)
                self._fd = open_regular(self._file, flags)
            if self._fd <= 2:  # a Python step closed it, and `StandardDescriptors` opens it again
                low, self._fd = self._fd, fcntl.fcntl(self._fd, fcntl.F_DUPFD_CLOEXEC, 3)
                os.close(low)
            self._remaining = self._max_bytes - os.fstat(self._fd).st_size
        except OSError:
            self._closed = True
            return False
        if self._key:
            from graft.worker.logs.encryption import LogEncryptor

            self._encryptor = LogEncryptor(self._key, self._fd)
        if self._remaining < 0:  # an earlier attempt filled the log and noted it
            self._closed = True
        return not self._closed

    def _full_note(self, scope: str, max_bytes: int) -> bytes:
        logs = "log of this step has" if scope == "step" else "logs of this run have"
        return self._graft_line(f"the {logs} reached {max_bytes} bytes; further output is discarded")

    def _graft_line(self, text: str) -> bytes:
        return b"%s %d graft %s\n" % (self._time(), self._attempt, text.encode())

    def _time(self) -> bytes:
        now = datetime.fromtimestamp(self._wall(), UTC)
        return f"{now:%Y-%m-%dT%H:%M:%S}.{now.microsecond // 1000:03d}Z".encode()


class _Stream:
    """A buffer for a stream's incomplete line and any possible start of a secret."""

    def __init__(self, name: str, redactor: Redactor | None) -> None:
        self.label = name.encode()
        self._redacted = RedactedStream(redactor) if redactor else None
        self._partial = b""
        self._continues = False

    def feed(self, data: bytes) -> list[tuple[bytes, bool]]:
        """Return the writable chunks without their final newline, and whether each extends the previous line."""
        if self._redacted is not None:
            data = self._redacted.feed(data)
        data = self._partial + data if self._partial else data
        end = data.rfind(b"\n")
        if end < 0:
            self._partial = data
            return self._overlong()
        self._partial = data[end + 1 :]
        chunk = (data[:end], self._continues)
        self._continues = False
        return [chunk, *self._overlong()]

    def _overlong(self) -> list[tuple[bytes, bool]]:
        if len(self._partial) < MAX_PARTIAL:
            return []
        end = _end_of_characters(self._partial)
        chunk = (self._partial[:end], self._continues)
        self._partial, self._continues = self._partial[end:], True
        return [chunk]

    def finish(self) -> list[tuple[bytes, bool]]:
        rest = self._partial + (self._redacted.finish() if self._redacted is not None else b"")
        chunk = (rest, self._continues)
        self._partial, self._continues = b"", False
        return [chunk] if rest else []


def _end_of_characters(data: bytes) -> int:
    """Return the end of the last complete UTF-8 character, since readers decode each chunk separately."""
    for back, byte in enumerate(reversed(data[-4:]), 1):
        if byte & 0xC0 != 0x80:  # a character begins here
            size = 1 if byte < 0xC0 else 2 if byte < 0xE0 else 3 if byte < 0xF0 else 4
            return len(data) - (back if size > back else 0)
    return len(data)


class LogStore:
    """The logs of all runs of one data directory. Any process may read while another one writes."""

    def __init__(
        self,
        directory: Path | None,
        *,
        max_bytes: int = MAX_BYTES,
        max_run_bytes: int = MAX_RUN_BYTES,
        wall: Callable[[], float] = time.time,
    ) -> None:
        self.directory = directory  # None discards logs
        self._max_run_bytes = max_run_bytes
        self._runs = BoundedDict[str, RunLogQuota](limit=COUNTED_RUNS)
        self._max_bytes = max_bytes
        self._wall = wall

    @cached_property
    def key(self) -> bytes:
        """The encryption key, or b"" if the data directory is not encrypted."""
        return file_key(self.directory)

    def open_writer(
        self, run_id: str, path: str, attempt: int, redactor: Redactor | None = None, *, is_restart: bool = False
    ) -> StepLog:
        """Return a writer. With `is_restart`, it first marks the end of any earlier output."""
        file = self.file(run_id, path) if self.directory is not None else None
        run = None if file is None else self._run(run_id, file.parent)
        log = StepLog(file, attempt, redactor, max_bytes=self._max_bytes, run=run, wall=self._wall, key=self.key)
        if is_restart and file is not None and os.path.exists(file):
            log.note(RESTART_NOTE)
        return log

    def _run(self, run_id: str, directory: Path) -> RunLogQuota:
        run = self._runs.setdefault(run_id, RunLogQuota(directory, self._max_run_bytes))
        self._runs.move_to_end(run_id)
        return run

    def file(self, run_id: str, path: str) -> Path:
        """Return the path of a step's log, which may not exist."""
        assert self.directory is not None
        return self.directory / safe_name(run_id) / f"{safe_name(path)}.log"

    def paths(self, run_id: str) -> list[str]:
        """Return the sorted paths of the steps that have a log."""
        if self.directory is None:
            return []
        try:
            names = os.listdir(self.directory / safe_name(run_id))
        except FileNotFoundError:
            return []
        return sorted(unquote(name.removesuffix(".log")) for name in names if name.endswith(".log"))

    def read(self, run_id: str, path: str | None = None) -> Iterator[LogLine]:
        """Iterate over the lines of one step, or of all steps merged by time."""
        if self.directory is None:
            return iter(())
        paths = self.paths(run_id) if path is None else [path]
        # Only with a key do the lines of one millisecond keep the order of their paths, as in a reverse read.
        return heapq.merge(*(self._lines(run_id, step) for step in paths), key=attrgetter("time"))

    def read_block(self, run_id: str, path: str, offset: int, max_bytes: int) -> bytes:
        """Return a step's complete lines from `offset` on. Only a single line can exceed `max_bytes`."""
        file = self.file(run_id, path)
        try:
            if file.stat().st_size <= offset:
                return b""
            with open_log(file, self.key) as stream:
                stream.seek(offset)
                data = stream.read(max_bytes)
                if b"\n" not in data:
                    data += stream.readline()
        except FileNotFoundError:
            return b""
        return data[: data.rfind(b"\n") + 1]

    def sizes(self, run_id: str) -> dict[str, int]:
        """Return the size of each step's log, by path."""
        assert self.directory is not None
        with suppress(FileNotFoundError), os.scandir(self.directory / safe_name(run_id)) as files:
            logs = (file for file in files if file.name.endswith(".log") and file.is_file(follow_symlinks=False))
            return {
                unquote(file.name.removesuffix(".log")): text_size(file.path, file.stat(), self.key) for file in logs
            }
        return {}

    def origin(self) -> str:
        """Return the random id under which this directory is archived, or "" if it has none.

        A member's name would not do: a replaced or restored member has the name, but not the files.
        """
        with suppress(FileNotFoundError):
            if self.directory is not None and _ORIGIN.fullmatch(origin := read_file(self.directory / ORIGIN_FILE)):
                return origin.decode()
        return ""

    def ensure_origin(self) -> str:
        """Like `origin`, but durably create one if the directory exists."""
        if not self.origin() and self.directory is not None and self.directory.is_dir():
            (self.directory / ORIGIN_FILE).unlink(missing_ok=True)
            with open(self.directory / ORIGIN_FILE, "xb", buffering=0) as file:
                file.write(os.urandom(8).hex().encode())
                sync_file(file.fileno())
            sync_directory(self.directory)
        return self.origin()

    def follow(self, run_id: str, path: str | None = None) -> LogFollower:
        return LogFollower(self, run_id, path)

    def run_ids(self) -> list[str]:
        """Return the runs that have logs, except those whose id is too long for a directory name."""
        if self.directory is None:
            return []
        try:
            names = os.listdir(self.directory)
        except OSError:
            return []
        return sorted(unquote(name) for name in names if not name.startswith(".") and safe_name(unquote(name)) == name)

    def paths_older_than(self, run_id: str, timestamp: float) -> list[str]:
        """Return the paths of the steps whose log was last written before a Unix time."""
        older = []
        for path in self.paths(run_id):
            with suppress(OSError):
                if self.file(run_id, path).lstat().st_mtime < timestamp:
                    older.append(path)
        return older

    def delete(self, run_id: str, paths: Iterable[str]) -> None:
        """Delete the logs of some steps."""
        for path in paths:
            with suppress(OSError):
                self.file(run_id, path).unlink()

    def set_aside(self, run_id: str) -> None:
        """Move a run's logs to the trash, so that its id can be reused. `clear_aside` deletes them."""
        if self.directory is not None:
            with suppress(OSError):
                trash = tempfile.mkdtemp(prefix=TRASH_PREFIX, dir=self.directory)
                os.rename(self.directory / safe_name(run_id), trash)

    def clear_aside(self) -> None:
        for directory in [] if self.directory is None else self.directory.glob(f"{TRASH_PREFIX}*"):
            shutil.rmtree(directory, ignore_errors=True)

    def _lines(self, run_id: str, path: str) -> Iterator[LogLine]:
        """Yield a step's lines, closing the file between blocks to stay within the open file limit."""
        file, offset = self.file(run_id, path), 0
        while True:
            try:
                with open_log(file, self.key) as stream:
                    stream.seek(offset)
                    block = stream.readlines(BLOCK_BYTES)
                    offset = stream.tell()
            except FileNotFoundError:
                return
            if not block:
                return
            yield from (parse_line(raw, path) for raw in block)


class LogFollower:
    """An incremental reader of a run's logs, which picks up new steps and returns only complete lines."""

    def __init__(self, store: LogStore, run_id: str, path: str | None = None) -> None:
        self._store = store
        self._run_id = run_id
        self._path = path
        self._offsets: dict[str, int] = {}

    def poll(self, max_bytes_per_step: int = 1024 * 1024) -> list[LogLine]:
        """Return the new lines, sorted by time."""
        if self._store.directory is None:
            return []
        paths = self._store.paths(self._run_id) if self._path is None else [self._path]
        lines: list[LogLine] = []
        for path in paths:
            offset = self._offsets.get(path, 0)
            complete = self._store.read_block(self._run_id, path, offset, max_bytes_per_step)
            self._offsets[path] = offset + len(complete)
            lines += (parse_line(raw, path) for raw in complete.split(b"\n") if raw)
        lines.sort()
        return lines


def parse_line(raw: bytes, path: str) -> LogLine:
    """Parse a log line. A malformed line is attributed to the `graft` stream."""
    match = _LINE.fullmatch(raw.removesuffix(b"\n"))
    if match is None:
        return LogLine("", path, 0, "graft", raw.decode("utf-8", "replace").rstrip("\n"))
    when, attempt, stream, plus, text = match.groups()
    return LogLine(when.decode(), path, int(attempt), stream.decode(), text.decode("utf-8", "replace"), bool(plus))


def safe_name(text: str) -> str:
    """Encode `text` as a file name. `unquote` reverses this, unless a long name was truncated and hashed.

    Invariant: `safe_name(unquote(name)) == name`, so logs can be read from a directory listing.
    """
    name = quote(text, safe="[]-_ ,=+@", errors="surrogatepass")
    name = name.replace(".", "%2E", 1) if name.startswith(".") else name
    if len(name) <= MAX_NAME:
        return name
    digest = hashlib.blake2b(text.encode("utf-8", "surrogatepass"), digest_size=8).hexdigest()
    prefix = name[: MAX_NAME - 18].rpartition("%")[0] or name[: MAX_NAME - 18]
    return f"{safe_name(unquote(prefix, errors='ignore'))}~{digest}"  # drop any split character
