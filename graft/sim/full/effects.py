"""Observation of the effects of real tasks: file operations, writes, commits and programs.

Each is announced to its `TaskCall`, which may crash or pause there. Audit events show file operations. File objects
show writes when their buffers are flushed, so a crash loses what a real one would. SQLite traces its statements, and
DuckDB's methods are wrapped. Whatever else native code does is not seen.
"""

from __future__ import annotations

import builtins
import fcntl
import gc
import io
import os
import re
import sys
import threading
import weakref
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from graft.sim.flow.task_faults import COMMIT, READ, TORN, WRITE, Access
from graft.sim.full.calls import Killed, TaskCall
from graft.sim.full.command_crasher import shared_name
from graft.sim.full.sandbox import (
    PROGRAM_EVENTS,
    WRITE_FLAGS,
    TrackedConnection,
    absolute_path,
    current_call,
    sqlite3,
    unconfined,
)
from graft.sim.full.scratch import TOOL_DIRECTORIES, ScratchView
from graft.sim.full.user_frames import is_library_import
from graft.sim.patches import Replacement

_KEYWORD: Final = re.compile(r"(?:\s|--[^\n]*|/\*.*?\*/|\()*(\w*)", re.DOTALL)
_COMMITS: Final = ("commit", "end", "release")
_READS: Final = ("select", "from", "values", "explain", "describe", "show", "pragma", "set", "begin", "savepoint", "")
_DUCKDB_METHODS: Final = ("execute", "executemany", "sql", "query", "append", "begin", "commit", "rollback")
_FORWARD: Final = compile("__call[0](*__call[1], **__call[2])", "<duckdb>", "eval")
_LOGGERS: Final = ("logging", "loguru")

_duckdb_transactions: Final = weakref.WeakSet[Any]()


def _keyword(statement: str) -> str:
    return _KEYWORD.match(statement)[1].lower()  # type: ignore[index]


class EffectObserver:
    """The observer of one run. It names files relative to the working directory, and ignores all others.

    Attributes:
        written: The files that Python has been seen to write.
        unstamped: Those whose modification time is still that of the real clock.
        logs: The files that a logging library has opened.
        origins: The source line that created each new file or directory.
        transient: The paths, and their origins, that were renamed or deleted.
    """

    def __init__(self, view: ScratchView) -> None:
        self._view = view
        self.written, self.unstamped, self.logs, self.transient = set[str](), set[str](), set[str](), set[str]()
        self.origins: dict[str, str] = {}
        self.uses_duckdb = False

    def name(self, path: Any, dir_fd: int | None = None) -> str:
        location = Path(os.path.normpath(absolute_path(path, dir_fd)))
        return str(location.relative_to(self._view.cwd)) if location.is_relative_to(self._view.cwd) else ""

    def _access(self, call: TaskCall, verb: str, path: Any, dir_fd: int | None = None) -> None:
        """Announce the use of a file that other tasks may share, as they do `tempfile`'s directory."""
        if call.on_access is None or is_library_import():
            return
        location = os.path.normpath(absolute_path(path, dir_fd))
        name = shared_name(location, str(self._view.cwd), str(self._view.temporary))
        if name and name not in self.logs and TOOL_DIRECTORIES.isdisjoint(Path(name).parts):
            call.access(Access.of_file(verb, name, is_locked=bool(call.locks)))

    def _audit_access(self, call: TaskCall, event: str, args: tuple[Any, ...]) -> None:
        if event == "open" and not isinstance(args[0], int):
            self._access(call, "opens" if args[2] & WRITE_FLAGS else "reads", args[0])
        elif event in ("os.scandir", "os.listdir"):
            self._access(call, "reads", "." if args[0] is None else args[0])
        elif event == "os.rename":
            self._access(call, "moves", args[0], args[2])
            self._access(call, "replaces", args[1], args[3])
        elif event in ("os.remove", "os.rmdir"):
            self._access(call, "deletes", *args)
        elif event == "os.mkdir" and not os.path.lexists(absolute_path(args[0], args[-1])):
            self._access(call, "creates", args[0], args[-1])

    def _announce(self, call: TaskCall, text: str, name: str, *, creates: bool = False) -> None:
        if not name or name in self.logs:
            call.check_alive()
            return
        call.before(text)
        self.written.add(name)
        self.unstamped.add(name)
        if creates:
            self.origins[name] = f"{call.name}{call.effects[-1].line}"

    # Audit events

    def audit(self, call: TaskCall, event: str, args: tuple[Any, ...]) -> None:
        """Observe an event that the sandbox allows."""
        self._audit_access(call, event, args)
        if event == "open":
            if args[2] & WRITE_FLAGS and not isinstance(args[0], int) and not os.path.isdir(args[0]):
                self._open(call, args[0], args[2])
        elif event == "os.rename":
            source, target = self.name(args[0], args[2]), self.name(args[1], args[3])
            self._announce(call, f"renames {source or 'a file'} to {target or 'another directory'}", source or target)
            self._forget(source)
            self.written.add(target)
            self.unstamped.add(target)
        elif event in ("os.remove", "os.rmdir") and os.path.lexists(absolute_path(*args)):
            self._announce(call, f"deletes {self.name(*args)}", self.name(*args))
            self._forget(self.name(*args))
        elif event in ("os.mkdir", "os.link", "os.symlink"):
            path = absolute_path(args[event != "os.mkdir"], args[-1])
            if not os.path.lexists(path):
                self._announce(call, f"creates {self.name(path)}", self.name(path), creates=True)
        elif event == "os.truncate":
            self._announce(call, f"truncates {self.name(args[0])}", self.name(args[0]))
        elif event in PROGRAM_EVENTS:
            call.before("starts a program")
            call.has_started_program = True
        elif event in ("fcntl.flock", "fcntl.lockf"):
            (call.locks.discard if args[1] & fcntl.LOCK_UN else call.locks.add)(args[0])
        elif event == "os.utime":  # without times, it touches the file
            call.check_alive()
            is_touch = args[1] is None and args[2] in (None, -1)
            (self.unstamped.add if is_touch else self.unstamped.discard)(self.name(args[0], args[-1]))
        elif event in ("os.chmod", "sqlite3.connect"):
            call.check_alive()

    def _open(self, call: TaskCall, path: Any, flags: int) -> None:
        name, exists = self.name(path), os.path.exists(path)
        if (exists and (flags & os.O_EXCL or not flags & os.O_TRUNC)) or not (exists or flags & os.O_CREAT):
            call.check_alive()
        else:
            self._announce(call, f"{'truncates' if exists else 'creates'} {name}", name, creates=not exists)

    def _forget(self, name: str) -> None:
        self.transient.update(filter(None, (name, self.origins.pop(name, ""))))

    def stamp(self, now: float) -> None:
        """Give the written files the simulated time, with which a task may compare their age."""
        while self.unstamped:
            with suppress(OSError), unconfined():
                os.utime(self._view.cwd / self.unstamped.pop(), (now, now), follow_symlinks=False)

    # File objects

    def replacements(self) -> list[Replacement]:
        real_open, real_connect = io.open, sqlite3.connect

        def open_file(file: Any, mode: str = "r", *args: Any, **kwargs: Any) -> Any:
            if (call := current_call()) is None or not isinstance(mode, str) or set(mode).isdisjoint("wax+"):
                return real_open(file, mode, *args, **kwargs)
            if sys._getframe(1).f_globals.get("__name__", "").partition(".")[0] in _LOGGERS:
                self.logs.add(self.name(file))
                return real_open(file, mode, *args, **kwargs)
            stream = real_open(file, mode, *args, **kwargs)
            buffered = getattr(stream, "buffer", stream)
            self._watch_file(call, getattr(buffered, "raw", buffered))
            return stream

        def connect(*args: Any, **kwargs: Any) -> sqlite3.Connection:
            connection: sqlite3.Connection = real_connect(*args, **kwargs)
            if isinstance(connection, TrackedConnection):
                self._watch_sqlite(connection)
            return connection

        return [
            *((module, "open", open_file) for module in (builtins, io)),
            *((module, "connect", connect) for module in (sqlite3, sqlite3.dbapi2)),
            (sys, "unraisablehook", partial(_unless_killed, sys.unraisablehook)),
            (threading, "excepthook", partial(_unless_killed, threading.excepthook)),
        ]

    def _watch_file(self, owner: TaskCall, raw: Any) -> None:
        if not (name := self.name(raw.fileno())) or is_library_import():
            return
        self.written.add(name)
        owner.open_files.add(name)
        sizes = [os.fstat(raw.fileno()).st_size]  # the size that the writes so far explain

        def writer() -> TaskCall | None:
            return owner if owner.is_killed else current_call()

        def write(data: Any) -> int:
            if (call := writer()) is not None:
                self._access(call, "writes to", self._view.cwd / name)
                prefix = _torn(bytes(data), is_append="a" in raw.mode)
                if call.before(f"writes to {name}", *[TORN] * bool(prefix)):
                    os.write(raw.fileno(), prefix)
                    call.crash(f"a crash{call.effects[-1].line}, while it writes to {name}")
                self.unstamped.add(name)
            sizes.clear()
            return os.write(raw.fileno(), data)

        def close() -> None:
            del raw.write, raw.close
            with closing(raw):
                size, call = os.fstat(raw.fileno()).st_size, writer()
                if call is not None and not call.is_dead:
                    if sizes == [0] and size and call.before(f"closes {name}", TORN):  # native code has filled it
                        with unconfined():
                            raw.truncate(size // 2)
                        call.crash(f"a crash{call.effects[-1].line}, while it writes to {name}")
                    owner.open_files.discard(name)

        raw.write, raw.close = write, close

    # Databases

    def _watch_sqlite(self, connection: TrackedConnection) -> None:
        """Announce each commit. SQLite discards an exception from its callback, but can be interrupted instead."""
        cursor = sqlite3.Cursor(connection)
        cursor.row_factory = None
        with closing(cursor):
            name = self.name(file) if (file := cursor.execute("pragma database_list").fetchone()[2]) else ""
        reference = weakref.ref(connection)

        def trace(statement: str) -> None:
            if (call := current_call()) is None or (own := reference()) is None or statement.startswith("-- "):
                return  # the comment marks a statement within another
            call.connections.add(own)
            call.uses_database = True
            try:
                if (keyword := _keyword(statement)) in _COMMITS or not (own.in_transaction or keyword in _READS):
                    if keyword != "rollback":
                        call.access(Access(name, COMMIT, f"commits to {name}"))
                        self._announce(call, f"commits to {name}", name)
                elif keyword != "rollback":
                    if not own.in_transaction:
                        if keyword in ("select", "begin"):
                            kind, verb = (READ, "reads") if keyword == "select" else (WRITE, "starts a transaction in")
                            call.access(Access(name, kind, f"{verb} {name}"))
                        call.on_effect()
                    call.check_alive()
            except Killed:
                own.interrupt()

        if name:
            connection.file = file
            connection.set_trace_callback(trace)

    def library_replacements(self) -> list[Replacement]:
        """Return the replacements for DuckDB, if it has been imported."""
        if self.uses_duckdb or not hasattr(duckdb := sys.modules.get("duckdb"), "DuckDBPyConnection"):
            return []
        self.uses_duckdb = True
        owners = (vars(duckdb)["DuckDBPyConnection"], duckdb)
        return [(owner, name, _duckdb_method(owner, name)) for owner in owners for name in _DUCKDB_METHODS]


def _torn(data: bytes, *, is_append: bool) -> bytes:
    """Return what a crash leaves of a write. The kernel does not split a line that is appended."""
    half = data[: len(data) // 2]
    return half[: half.rfind(b"\n") + 1] if is_append else half


def _unless_killed(hook: Callable[[Any], object], report: Any) -> None:
    if report.exc_type is not Killed:
        hook(report)


def _duckdb_method(owner: Any, name: str) -> Callable[..., Any]:
    """Wrap a method or function of DuckDB, so that a task has a crash point before each commit.

    Outside a transaction, every write commits by itself. The wrapper therefore follows `begin`, `commit` and
    `rollback` on each connection.
    """
    real, is_method = getattr(owner, name), isinstance(owner, type)

    def method(*args: Any, **kwargs: Any) -> Any:
        if (call := current_call()) is not None:
            connection = args[0] if is_method else kwargs.get("connection") or owner.default_connection()
            call.connections.add(connection)
            call.uses_database = True
            query = args[is_method] if args[is_method:] else kwargs.get("query")
            is_sql = isinstance(query, str) and name != "append"
            keywords = [_keyword(part) for part in str(query).split(";")] if is_sql else [name]
            if "commit" in keywords or not (connection in _duckdb_transactions or {*keywords} <= {*_READS, "rollback"}):
                call.access(Access("DuckDB", COMMIT, "commits to DuckDB"))
                call.before("commits to DuckDB")
            elif connection not in _duckdb_transactions:
                call.access(Access("DuckDB", READ, "reads DuckDB"))
            call.check_alive()
            for keyword in keywords:
                if keyword == "begin":
                    _duckdb_transactions.add(connection)
                elif keyword in ("commit", "rollback"):
                    _duckdb_transactions.discard(connection)
        caller = sys._getframe(1)  # a query may name a data frame in the variables of its caller
        return eval(_FORWARD, caller.f_globals, {**caller.f_locals, "__call": (real, args, kwargs)})

    return method


def holds_lock(call: TaskCall) -> bool:
    """Return whether a call holds a lock for which another task would wait in real time."""
    for connection in list(call.connections):
        if connection in _duckdb_transactions:
            return True
        if isinstance(connection, TrackedConnection) and _is_locked(connection.file):
            return True
    return bool(call.locks) or call.is_locked


def _is_locked(database: str) -> bool:
    with unconfined(), closing(sqlite3.Connection(database, timeout=0)) as probe:
        try:
            probe.execute("begin exclusive")
        except sqlite3.Error:
            return True
    return False


def release(call: TaskCall) -> None:
    """Give up the transactions and locks of a crashed call, as the end of its process would."""
    with unconfined():
        if call.connections and holds_lock(call):
            gc.collect()  # the frames of its traceback hold cursors
        _roll_back(list(call.connections))
        for descriptor in call.locks:
            with suppress(OSError):
                fcntl.flock(descriptor, fcntl.LOCK_UN)


def _roll_back(connections: Iterable[Any]) -> None:
    for connection in connections:
        _duckdb_transactions.discard(connection)
        with suppress(Exception):  # it is closed, or has no transaction
            connection.rollback()
