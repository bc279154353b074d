"""The audit events (PEP 578) by which a real task would change something outside the simulation."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qs, unquote, urlsplit

from graft.sim.full.scratch import ScratchView

WRITE_FLAGS: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
STREAMS: Final = (os.devnull, "/dev/stdout", "/dev/stderr")
SQL_READS: Final = frozenset(
    getattr(sqlite3, f"SQLITE_{action}") for action in ("SELECT", "READ", "FUNCTION", "RECURSIVE", "TRANSACTION")
)


def _absolute(path: Any, dir_fd: int | None = None) -> Path:
    if isinstance(path, int):
        return Path(os.path.realpath(f"/dev/fd/{path}"))
    return (Path.cwd() if dir_fd is None or dir_fd < 0 else _absolute(dir_fd)) / os.fsdecode(path)


def _change(verb: str, view: ScratchView, path: Any, dir_fd: int | None = None, *, follow: bool = True) -> str | None:
    absolute = _absolute(path, dir_fd)
    return None if view.prepare_write(absolute, follow=follow) else f"{verb} {view.real_name(absolute)}"


def _open(view: ScratchView, path: Any, mode: str | None, flags: int) -> str | None:
    if isinstance(path, int) or os.fsdecode(path) in STREAMS:
        return None
    if flags & WRITE_FLAGS:
        return _change("writes", view, path)
    view.prepare_read(_absolute(path))
    return None


def _mkdir(view: ScratchView, path: Any, mode: int, dir_fd: int) -> str | None:
    return None if _absolute(path, dir_fd).exists() else _change("creates", view, path, dir_fd, follow=False)


def _rename(view: ScratchView, source: Any, target: Any, source_fd: int, target_fd: int) -> str | None:
    view.prepare_read(_absolute(source, source_fd))
    blocked = _change("moves", view, source, source_fd, follow=False)
    return blocked or _change("writes", view, target, target_fd, follow=False)


def _link(view: ScratchView, source: Any, target: Any, source_fd: int, target_fd: int) -> str | None:
    return _change("hard-links", view, source, source_fd) or _change("creates", view, target, target_fd, follow=False)


def _list(view: ScratchView, path: Any) -> None:
    view.prepare_listing(_absolute("." if path is None else path))


def _connect_sqlite(view: ScratchView, database: Any) -> str | None:
    name = os.fsdecode(database)
    if name.startswith("file:"):
        uri = urlsplit(name)
        view.prepare_read(_absolute(unquote(uri.path)))
        name = "" if parse_qs(uri.query).get("mode") in (["ro"], ["memory"]) else unquote(uri.path)
    if name in ("", ":memory:"):
        return None
    verb = "opens the SQLite database"
    return next(filter(None, (_change(verb, view, name + suffix) for suffix in ("", "-wal", "-shm", "-journal"))), None)


def _authorize_sql(view: ScratchView, outside_file: str, action: int, subject: str | None) -> str | None:
    if action == sqlite3.SQLITE_ATTACH:  # also VACUUM INTO
        return "attaches a SQLite database by a computed name" if subject is None else _connect_sqlite(view, subject)
    return f"changes the SQLite database {outside_file}" if outside_file and action not in SQL_READS else None


def _bind(view: ScratchView, socket: Any, address: Any) -> str | None:
    is_probe = address == ("::1", 0)  # importing urllib3 tests for IPv6 this way
    return None if is_probe else f"listens on {_address(address)}"


def _address(address: Any) -> str:
    return f"{address[0]}:{address[1]}" if isinstance(address, tuple) and len(address) > 1 else str(address)


RULES: Final[dict[str, Callable[..., str | None]]] = {
    "open": _open,
    "os.mkdir": _mkdir,
    "os.rename": _rename,
    "os.link": _link,
    "os.symlink": lambda view, source, path, dir_fd: _change("creates", view, path, dir_fd, follow=False),
    "os.remove": partial(_change, "deletes", follow=False),
    **dict.fromkeys(("os.rmdir", "shutil.rmtree"), partial(_change, "deletes")),
    **dict.fromkeys(
        ("os.chmod", "os.chown", "os.utime"), lambda view, path, *rest: _change("changes", view, path, rest[-1])
    ),
    **dict.fromkeys(
        ("os.truncate", "os.setxattr", "os.removexattr", "os.mkfifo"),
        lambda view, path, *_: _change("changes", view, path),
    ),
    **dict.fromkeys(("os.scandir", "os.listdir", "os.chdir"), _list),
    "sqlite3.connect": _connect_sqlite,
    "sqlite3.authorize": _authorize_sql,
    "socket.bind": _bind,
    "socket.getaddrinfo": lambda view, host, port, *_: f"connects to {os.fsdecode(host or '')}:{port}",
    **dict.fromkeys(
        ("socket.connect", "socket.sendto", "socket.sendmsg"),
        lambda view, socket, address: f"connects to {_address(address)}",
    ),
    **dict.fromkeys(
        ("socket.gethostbyname", "socket.gethostbyaddr", "socket.getnameinfo"),
        lambda view, host: f"resolves {_address(host)}",
    ),
    "http.client.send": lambda view, connection, data: f"sends a request to {connection.host}:{connection.port}",
    **dict.fromkeys(
        ("subprocess.Popen", "os.system", "os.exec", "os.posix_spawn"),
        lambda view, program, *_: f"starts the program `{os.fsdecode(program)}`",
    ),
    **dict.fromkeys(("os.fork", "os.forkpty", "_posixsubprocess.fork_exec"), lambda view, *_: "starts a process"),
    **dict.fromkeys(("os.kill", "os.killpg"), lambda view, pid, signal: f"signals process {pid}" if signal else None),
    "raw_thread": lambda view, *_: "starts a low-level thread",
    "syslog.syslog": lambda view, *_: "writes to the system log",
}
"""Each rule takes the view and the event's arguments. It describes an operation to block, or returns None.
`sandbox` raises the few events that Python lacks."""
