"""The state of a simulation's Redis server, which Graft reads, expires and resets through a connection of its own.

Keys that have an expiry time are not compared. They are locks, cache entries and rate limits, which a crash may leave
in another state without harm. If such a key makes a retry skip its work, the work is missing from the comparison.
"""

from __future__ import annotations

import marshal
import math
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any, Final, NamedTuple

from graft.errors import UsageError
from graft.sim.full import protection
from graft.sim.full.snapshots import Contents, Snapshot
from graft.sim.full.tables import Table
from graft.sim.services.redis import virtual
from graft.sim.services.redis.commands import CommandTable
from graft.sim.services.redis.resp import Connection, ErrorReply, encode, pairs
from graft.sim.services.redis.server import INSTALL_HINT

_FOR_EACH_KEY: Final = """
local result = {}
for db = 0, 15 do
  redis.call('SELECT', db)
  for _, key in ipairs(redis.call('KEYS', '*')) do
    local expiry = redis.call('PEXPIRETIME', key)
    %s
  end
end
return result
"""
_DUMP: Final = _FOR_EACH_KEY % "table.insert(result, {db, key, math.max(expiry, 0), redis.call('DUMP', key)})"
_LIST: Final = _FOR_EACH_KEY % "table.insert(result, {db, key, expiry, redis.call('TYPE', key).ok})"
_EXPIRE: Final = _FOR_EACH_KEY % (
    "if expiry > tonumber(ARGV[1]) then result[1] = math.min(expiry, result[1] or expiry) "
    "elseif expiry > 0 then redis.call('DEL', key) end"
)
"""Deletes the keys that have expired by ARGV[1], and returns the next expiry time, if any."""


class _Type(NamedTuple):
    """A data type: the unit in findings, the columns for invariants, and the command that reads a key."""

    unit: str
    columns: tuple[str, ...]
    command: str
    arguments: tuple[str, ...] = ()


_TYPES: Final = {
    b"string": _Type("string", ("value",), "GET"),
    b"list": _Type("list element", ("value",), "LRANGE", ("0", "-1")),
    b"set": _Type("set member", ("member",), "SMEMBERS"),
    b"zset": _Type("set member", ("member", "score"), "ZRANGE", ("0", "-1", "WITHSCORES")),
    b"hash": _Type("hash field", ("field", "value"), "HGETALL"),
    b"stream": _Type("stream message", ("fields",), "XRANGE", ("-", "+")),
}
_MODULE_TYPE: Final = _Type("string", ("value",), "DUMP")


class _Key(NamedTuple):
    name: str
    unit: str
    table: Table
    expires: bool


class RedisDatabase:
    """A new server. It implements `graft.sim.services.state.Database`.

    Attributes:
        commands: The server's commands.
        scripts: The sources of the scripts that clients have sent, by SHA-1. Like connections, they outlast a run.
        clock: Returns the virtual time in seconds. The protocol sets it.
        writes: The number of writes so far, which the protocol counts. A blocked command waits until it changes.
        lock: Held by a protocol while it runs a command.
    """

    def __init__(self, variable: str, launcher: str) -> None:
        self.scripts: dict[bytes, bytes] = {}
        self.clock: Callable[[], float] = lambda: 0.0
        self.writes = 0
        self.lock = threading.RLock()
        self._variable = variable
        self._latest_ms = 0
        self._ahead_ms = 0
        self._next_deadline_ms = math.inf
        self._published: dict[bytes, list[bytes]] = {}
        self._sockets = ExitStack()
        with self._sockets:
            # Only that thread is allowed to reach the server. Tasks must go through the proxy.
            with ThreadPoolExecutor(1) as thread:
                thread.submit(self._start, launcher).result()
            self.commands = CommandTable(self._call("COMMAND"), self._call(*virtual.list_translated()))
            self.mark()
            self._sockets = self._sockets.pop_all()

    def _start(self, launcher: str) -> None:
        with self._connect(launcher).makefile("r", errors="replace") as lines:
            self.upstream = lines.readline().strip()
        if not self.upstream.startswith(launcher.rpartition("/")[0]):
            raise UsageError(f"the private Redis server did not start: {self.upstream}", hint=INSTALL_HINT)
        server = self._connect(self.upstream)
        self._connection = Connection(server)
        self._call("HELLO", 3)  # In this version, a subscriber may send other commands.
        server.sendall(encode("PSUBSCRIBE", "*"))
        self._connection.receive()

    def _connect(self, path: str) -> socket.socket:
        protection.allow_connections(path, this_thread=True)
        connection = self._sockets.enter_context(socket.socket(socket.AF_UNIX))
        connection.settimeout(None)
        connection.connect(path)
        return connection

    def _call(self, *words: bytes | str | int) -> Any:
        try:
            reply, _ = self._connection.exchange(words)
        except OSError as error:
            raise UsageError(f"the private Redis server for {self._variable} has stopped: {error}") from None
        if isinstance(reply, ErrorReply):
            raise UsageError(f"the private Redis server for {self._variable} failed: {reply}", hint=INSTALL_HINT)
        return reply

    def url(self, host: str, port: int) -> str:
        return f"redis://{host}:{port}"

    def close(self) -> None:
        self._sockets.close()

    # For the protocol

    def advance(self) -> int:
        """Bring the server up to the virtual time, and return its time in milliseconds.

        It stands for another machine, so its clock does not follow that of the tasks when a fault sets that back.
        """
        self._ahead_ms = max(self._ahead_ms, self._latest_ms - int(self.clock() * 1000))
        self._latest_ms = self._expire()
        return self._latest_ms

    def _expire(self) -> int:
        """Delete the keys whose deadline has passed, and return the server's time."""
        now_ms = int(self.clock() * 1000) + self._ahead_ms
        if now_ms >= self._next_deadline_ms:
            remaining = self._call("EVAL", _EXPIRE, 0, now_ms + virtual.OFFSET_MS)
            self._next_deadline_ms = min(remaining, default=math.inf) - virtual.OFFSET_MS
        return now_ms

    def collect_messages(self) -> list[str]:
        """Read what has been published since the last call. Return the commands that `virtual.lua` has refused."""
        self._call("PING")
        refused = []
        for _, _, channel, message in self._connection.pushes:
            if channel == virtual.DEADLINES:
                self._next_deadline_ms = min(self._next_deadline_ms, float(message))
            elif channel == virtual.REFUSALS:
                refused.append(message.decode())
            else:
                self._published.setdefault(channel, []).append(message)
        self._connection.pushes.clear()
        return refused

    # Resetting

    def mark(self) -> None:
        with self.lock:
            self._marked_keys = self._call("EVAL", _DUMP, 0)
            self._marked_functions = self._call("FUNCTION", "DUMP")
            self._start_run()

    def reset(self) -> None:
        with self.lock:
            self._call("FLUSHALL")
            self._call("FUNCTION", "RESTORE", self._marked_functions, "FLUSH")
            for db, key, expiry_ms, value in self._marked_keys:
                self._call("SELECT", db)
                self._call("RESTORE", key, expiry_ms, value, "ABSTTL")
            self._start_run()

    def _start_run(self) -> None:
        self._published.clear()
        self._latest_ms = 0
        self._ahead_ms = 0
        self._next_deadline_ms = 0  # It is unknown, so the next command looks for it.

    # Copying

    def describe(self) -> Any:
        with self.lock:
            return sorted(self._call("EVAL", _DUMP, 0)), self._call("FUNCTION", "DUMP")

    def save_copy(self) -> bytes:
        return marshal.dumps(self.describe())

    def load_copy(self, copy: bytes) -> None:
        self._marked_keys, self._marked_functions = marshal.loads(copy)
        self.reset()

    # Reading

    def tables(self) -> dict[str, Table]:
        """Return the keys by names such as `REDIS_URL:jobs` and `REDIS_URL/1:jobs`, and the published messages."""
        channels = {name: Table(["value"], [[text] for text in texts]) for name, texts in self._channels()}
        return {key.name: key.table for key in self._keys()} | channels

    def snapshot(self) -> Snapshot:
        """Return the state to compare. A message counts once, since PUBLISH promises no exactly-once delivery."""
        snapshot = {
            key.name: Contents.of(key.unit, [": ".join(map(repr, row)) for row in key.table.rows], self._variable)
            for key in self._keys()
            if not key.expires
        }
        for name, texts in self._channels():
            snapshot[name] = Contents.of("published message", map(repr, dict.fromkeys(texts)), self._variable)
        return snapshot

    def expiring_keys(self) -> list[str]:
        """Return the names of the keys that `snapshot` omits."""
        return [key.name for key in self._keys() if key.expires]

    def _channels(self) -> Iterator[tuple[str, list[str]]]:
        for channel, messages in self._published.items():
            yield f"{self._variable}/channels:{_text(channel)}", list(map(_text, messages))

    def _keys(self) -> list[_Key]:
        keys = []
        with self.lock:
            self._expire()
            for db, key, expiry_ms, type_name in sorted(self._call("EVAL", _LIST, 0)):
                type_ = _TYPES.get(type_name, _MODULE_TYPE)
                self._call("SELECT", db)
                rows = _rows(type_name, self._call(type_.command, key, *type_.arguments))
                prefix = f"{self._variable}/{db}" if db else self._variable
                keys.append(_Key(f"{prefix}:{_text(key)}", type_.unit, Table(type_.columns, rows), expiry_ms > 0))
        return keys


def _rows(type_name: bytes, reply: Any) -> list[tuple[Any, ...]]:
    match type_name:
        case b"list":
            return [(_text(element),) for element in reply]
        case b"set":
            return [(_text(member),) for member in sorted(reply)]
        case b"zset":
            return [(_text(member), score) for member, score in reply]
        case b"hash":
            return _fields(reply)
        case b"stream":
            return [(dict(_fields(fields)),) for _, fields in reply]
    return [(_text(reply),)]


def _fields(flat: list[bytes]) -> list[tuple[Any, ...]]:
    return sorted(pairs(list(map(_text, flat))))


def _text(data: bytes) -> str:
    return data.decode(errors="backslashreplace")


def open_database(variable: str, server: str) -> RedisDatabase:
    """Start a server through the launcher whose socket is `server`. Raises `UsageError`."""
    return RedisDatabase(variable, server)
