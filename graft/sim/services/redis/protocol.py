"""The proxy's handler of one Redis connection.

It forwards one command at a time, also those of a pipeline, and announces each write. The commands between MULTI and
EXEC are one write. Replies pass unchanged, so the client may use either version of the protocol.
"""

from __future__ import annotations

import hashlib
import math
from typing import Any, Final

from graft.sim.flow.cluster import EPOCH_MS
from graft.sim.flow.task_faults import COMMIT, READ
from graft.sim.services.links import Link, Verdict, is_ready
from graft.sim.services.redis import virtual
from graft.sim.services.redis.blocking import as_polling
from graft.sim.services.redis.resp import Command, Connection, ErrorReply, Incomplete, decode
from graft.sim.services.redis.state import RedisDatabase

MIN_POLL_SECONDS: Final = 0.02
POLL_GROWTH: Final = 0.25  # the interval between the attempts of a blocking command, as a share of the wait so far
FOREVER_SECONDS: Final = 600  # after which a blocking command without a timeout fails

_UNSUPPORTED_HINT: Final = "replace that call with a fake in [sim] setup"
_CRASHED: Final = b"-ERR the task has crashed\r\n"
_MALFORMED: Final = b"-ERR Protocol error: expected an array of bulk strings\r\n"
_SESSION_COMMANDS: Final = ("AUTH", "CLIENT", "DISCARD", "HELLO", "PING", "QUIT", "RESET", "SELECT", "UNWATCH")
"""Commands that even a crashed task may send. They change no data, and an error could make a pool lose a connection."""


class RedisProtocol:
    """The `WireProtocol` of Redis."""

    def __init__(self, link: Link, database: RedisDatabase) -> None:
        self._link = link
        self._database = database
        self._commands = database.commands
        self._server = Connection(link.upstream)
        self._queued: list[str] | None = None  # the names of the commands since MULTI
        self._is_watching = False
        database.clock = self._now

    def serve(self) -> None:
        requests = bytearray()
        replies = bytearray()
        while True:
            try:
                command, end = decode(requests)
            except Incomplete:
                # A client reads no replies until it has sent its whole pipeline.
                if replies and not is_ready([self._link.client]):
                    self._link.send(replies)
                    replies.clear()
                requests += self._link.receive()
                continue
            except ValueError:
                command = None
            if not (isinstance(command, list) and command and all(isinstance(word, bytes) for word in command)):
                self._link.send(replies + _MALFORMED)
                return
            del requests[:end]
            replies += self._handle(command)
            if command[0].upper() == b"QUIT":
                self._link.send(replies)
                return

    def release(self) -> None:
        if self._queued is not None:
            self._query([b"DISCARD"])
        elif self._is_watching:
            self._query([b"UNWATCH"])
        self._queued = None
        self._is_watching = False

    def _now(self) -> float:
        """Return the virtual time. For imports, that is the time at which every run starts."""
        return self._link.now() if self._link.traffic.is_in_run else EPOCH_MS / 1000

    def _handle(self, command: Command) -> bytes:
        """Return the reply to a command."""
        name = self._commands.name_of(command)
        if self._is_denied(name):
            return self._crashed()
        if name in self._commands.unsupported:
            return self._refuse(name)
        if self._queued is not None and name != "EXEC":
            return self._forward(name, command)[1]
        if self._is_write(name, command) or (name in self._commands.reads and not self._lacks_script(command)):
            self._link.pause(COMMIT if self._is_write(name, command) else READ)
        if name in self._commands.blocking:
            return self._poll(name, command)
        return self._execute(name, command)[1]

    def _is_denied(self, name: str) -> bool:
        return self._link.is_dead and name.partition(" ")[0] not in _SESSION_COMMANDS

    def _is_write(self, name: str, command: Command) -> bool:
        if name == "EXEC":
            return not self._commands.writes.isdisjoint(self._queued or ())
        return name in self._commands.writes and not self._lacks_script(command)

    def _lacks_script(self, command: Command) -> bool:
        """Return whether the client will have to load a script first, which it does only in the first run."""
        is_by_hash = command[0].upper().startswith(b"EVALSHA")
        return is_by_hash and b"".join(command[1:2]).lower() not in self._database.scripts

    def _execute(self, name: str, command: Command) -> tuple[Any, bytes]:
        """Run a command unless its sender crashes first. Return the reply, both decoded and for the client."""
        if not self._is_write(name, command):
            if self._is_denied(name):
                return None, self._crashed()
            return self._forward(name, command)
        writes = dict.fromkeys(queued for queued in self._queued or () if queued in self._commands.writes)
        label = f"EXEC ({', '.join(writes)})" if writes else name
        verdict = self._link.announce(f"sends {label} to {self._link.variable}")
        if verdict is Verdict.CRASH_AFTER or not self._link.is_dead:
            reply, data = self._forward(name, command)
            self._database.writes += reply is not None
            if not self._link.is_dead:
                return reply, data
        return None, self._crashed()

    def _poll(self, name: str, command: Command) -> bytes:
        """Run a blocking command in virtual time. It is attempted again whenever another client has written."""
        polling = as_polling(name, command, self._query)
        if polling is None:
            return self._refuse(name)
        is_endless = polling.timeout_seconds == math.inf
        limit_seconds = FOREVER_SECONDS if is_endless else polling.timeout_seconds
        waited_seconds = 0.0
        reply, data = self._execute(name, polling.attempt)
        while reply is None and waited_seconds < limit_seconds and not self._link.is_dead:
            writes = self._database.writes
            seconds = min(max(MIN_POLL_SECONDS, waited_seconds * POLL_GROWTH), limit_seconds - waited_seconds)
            waited_seconds = waited_seconds + seconds if self._link.wait(seconds) else math.inf
            if self._database.writes != writes:
                reply, data = self._execute(name, polling.attempt)
        if self._link.is_dead:
            return self._crashed()
        if reply is None and is_endless:
            return f"-ERR {name} waits forever\r\n".encode()
        return data

    def _crashed(self) -> bytes:
        self.release()
        return _CRASHED

    def _refuse(self, what: str) -> bytes:
        self._link.give_up(f"it sends {what} to {self._link.variable}, which cannot be simulated", _UNSUPPORTED_HINT)
        return f"-ERR graft sim does not support {what}\r\n".encode()

    # The server

    def _query(self, command: Command) -> Any:
        return self._server.exchange(command)[0]

    def _forward(self, name: str, command: Command) -> tuple[Any, bytes]:
        with self._database.lock:
            reply, data = self._server.exchange(self._translate(name, command, self._database.advance()))
            refused = self._database.collect_messages()
        self._track(name, command, has_failed=isinstance(reply, ErrorReply))
        for what in refused:
            self._refuse(what)
        return reply, data

    def _translate(self, name: str, command: Command, now_ms: int) -> Command:
        if name in self._commands.translated:
            return virtual.translate_command(command, now_ms)
        if len(command) < 3 or self._lacks_script(command):
            return command
        now = b"%d" % now_ms
        match name:
            case "EVAL" | "EVAL_RO":
                return [command[0], virtual.translate_script(command[1]), *command[2:], now]
            case "EVALSHA" | "EVALSHA_RO":
                script = virtual.translate_script(self._database.scripts[command[1].lower()])
                return [name.replace("SHA", "").encode(), script, *command[2:], now]
            case "FCALL" | "FCALL_RO":
                return [*command, now]
            case "FUNCTION LOAD":
                return [*command[:-1], virtual.translate_library(command[-1])]
        return command

    def _track(self, name: str, command: Command, *, has_failed: bool) -> None:
        """Follow the state of the session, and the server's scripts."""
        if name in ("EXEC", "DISCARD", "RESET") and (self._queued is not None or not has_failed):
            self._queued = None
            self._is_watching = False
        elif has_failed:
            return
        elif self._queued is not None:
            self._queued.append(name)
        elif name == "MULTI":
            self._queued = []
        elif name in ("WATCH", "UNWATCH"):
            self._is_watching = name == "WATCH"
        if name in ("EVAL", "EVAL_RO", "SCRIPT LOAD"):
            source = command[2 if name == "SCRIPT LOAD" else 1]
            self._database.scripts[hashlib.sha1(source, usedforsecurity=False).hexdigest().encode()] = source
        elif name == "SCRIPT FLUSH":
            self._database.scripts.clear()


def open_protocol(link: Link, database: RedisDatabase) -> RedisProtocol:
    return RedisProtocol(link, database)
