"""The connections that pass through the proxy, and the interface for wire protocols.

Each connection has a `Link`, a `WireProtocol` and a thread, so a protocol is ordinary blocking code:

    def serve(self):
        while True:
            request = self._read_request()  # calls `link.receive` until the request is complete
            link.pause(COMMIT if is_write(request) else READ)
            verdict = link.announce(f"writes to {link.variable}") if is_write(request) else Verdict.PROCEED
            if verdict is Verdict.CRASH_AFTER or not link.is_dead:
                response = self._exchange(request)  # on `link.upstream`
            link.send(self._error() if link.is_dead else response)

A crash never closes the connection, which a pool or a module may need again. The client gets an error instead, and the
task gets `Killed` as soon as control returns to the user's code.

The simulator waits until every link is *settled*: waiting for its client, or for virtual time. A server therefore takes
no virtual time, and a protocol must never block on the server for something that only another task can do. It polls
instead, and calls `Link.wait` in between.
"""

from __future__ import annotations

import os
import select
import socket
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum, auto
from typing import Final, Protocol

CHUNK_BYTES: Final = 1 << 16


class Verdict(Enum):
    """The simulator's decision about an effect. After either kind of crash, the client gets an error."""

    PROCEED = auto()
    CRASH_BEFORE = auto()
    CRASH_AFTER = auto()


class WireProtocol(Protocol):
    """The handler of one client connection. Its constructor takes the `Link` and the service's `Database`."""

    def serve(self) -> None:
        """Relay requests and responses, in the link's thread. `EOFError` and `OSError` end the connection."""

    def release(self) -> None:
        """Give up the session's transaction and locks, as the end of the client's process would.

        This is called after a crash and after each run, from another thread, while `serve` is inside `Link.receive` or
        `Link.send`. The connection should stay usable.
        """


class Sender(Protocol):
    """The code that has sent a request. `Link` describes the methods."""

    @property
    def is_dead(self) -> bool: ...

    def receive(self, link: Link) -> None:
        """Note that bytes from this sender have arrived."""

    def refuse(self) -> bool:
        """Prepare a dead sender for an error. Return False if it was abandoned, and must get no response."""

    def announce(self, text: str) -> Verdict: ...

    def pause(self, link: Link, kind: str) -> None: ...

    def wait(self, link: Link, seconds: float) -> bool: ...

    def give_up(self, reason: str, hint: str) -> None: ...


class Activity(Enum):
    """The state of a link's thread."""

    BUSY = auto()
    RECEIVING = auto()
    SENDING = auto()
    PARKED = auto()


class Traffic:
    """The state that all links of a process share.

    Attributes:
        changed: Guards `links` and their activities, and is notified when a link settles or closes.
        links: The open links, oldest first.
        find_sender: Returns the sender of the bytes that have just arrived on a link.
        now: Returns the time on the clock of tasks, in seconds.
        is_in_run: Whether a run has started a real task. Otherwise, requests come from imports.
        has_delivered: Whether a client may have something to read. The simulator resets it.
        has_imported: Whether an import has sent a request. The simulator resets it.
    """

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.links: list[Link] = []
        self.find_sender: Callable[[Link], Sender | None] = lambda link: None
        self.now: Callable[[], float] = lambda: 0.0
        self.is_in_run = False
        self.has_delivered = False
        self.has_imported = False


class Link:
    """A connection from a client, and the corresponding one to the server.

    Attributes:
        variable: The environment variable that names the service, such as `DATABASE_URL`.
        upstream: A blocking socket that is connected to the server.
        sender: The sender of the latest request, or None if that is not a task.
        protocol: The handler of this connection.
        is_imported: Whether an import has opened it.
        is_shared: Whether a variable of a module holds it, so that tasks use it without a pool.
        last_used: The real time of the latest request.
    """

    protocol: WireProtocol

    def __init__(self, traffic: Traffic, variable: str, client: socket.socket, upstream: socket.socket) -> None:
        self.traffic = traffic
        self.variable = variable
        self.client = client
        self.upstream = upstream
        self.sender: Sender | None = None
        self.activity = Activity.BUSY
        self.is_imported = not traffic.is_in_run
        self.is_shared = False
        self.last_used = time.monotonic()
        self.client_port: int = client.getpeername()[1]
        self._watched: list[socket.socket] = []

    # For protocols

    @property
    def is_dead(self) -> bool:
        """Whether the sender has crashed. Its requests must then get errors, and have no effect."""
        return self.sender is not None and self.sender.is_dead

    def receive(self, *, or_upstream: bool = False) -> bytes:
        """Wait for bytes from the client. Raises `EOFError` if it has closed the connection.

        With `or_upstream`, return no bytes if the server has sent something first, such as a notification.
        """
        self._watched = [self.client, self.upstream] if or_upstream else [self.client]
        self._idle(Activity.RECEIVING)
        if not is_ready([self.client]):
            return b""
        if not (data := self.client.recv(CHUNK_BYTES)):
            raise EOFError
        self.traffic.has_imported |= not self.traffic.is_in_run
        self.last_used = time.monotonic()
        self.sender = self.traffic.find_sender(self)
        if self.sender is not None:
            self.sender.receive(self)
        return data

    def send(self, data: bytes | bytearray) -> None:
        """Send bytes to the client."""
        if self.sender is not None and self.sender.is_dead and not self.sender.refuse():
            # An error would only make the task try again.
            self._watched = [self.client]
            self._idle(Activity.RECEIVING)
            raise EOFError
        remaining = memoryview(bytes(data))
        while remaining:
            try:
                remaining = remaining[self.client.send(remaining, socket.MSG_DONTWAIT) :]
            except BlockingIOError:
                self._watched = [self.client]
                self._idle(Activity.SENDING)
            self.traffic.has_delivered = True

    def announce(self, text: str) -> Verdict:
        """Announce an effect, such as "commits to DATABASE_URL", which becomes a crash point before and after it.

        The effects of a task must not depend on whether its connection is new.
        """
        return Verdict.PROCEED if self.sender is None else self.sender.announce(text)

    def pause(self, kind: str) -> None:
        """Announce an access of some `Access.kind`, before which other tasks may run. Check `is_dead` afterwards.

        Call it only while the client waits for a response, and not for a request that only a new connection sends.
        """
        if self.sender is not None:
            self.sender.pause(self, kind)

    def wait(self, seconds: float) -> bool:
        """Let other tasks run for a virtual duration, and return whether that was possible. Check `is_dead` afterwards.

        It is impossible if the client blocks the simulator's own thread, as `setup` does.
        """
        return self.sender is not None and self.sender.wait(self, seconds)

    def give_up(self, reason: str, hint: str) -> None:
        """Report that the sender's step cannot be simulated, with a reason such as "it waits for a lock"."""
        if self.sender is not None:
            self.sender.give_up(reason, hint)

    def now(self) -> float:
        """Return the time on the clock of tasks, in seconds. It starts again in each run."""
        return self.traffic.now()

    def peers(self) -> list[Link]:
        """Return the other open links to the same service, oldest first."""
        with self.traffic.changed:
            return [link for link in self.traffic.links if link is not self and link.variable == self.variable]

    def cut(self) -> None:
        """End the connection, from any thread."""
        for side in (self.client, self.upstream):
            with suppress(OSError):
                side.shutdown(socket.SHUT_RDWR)

    # For the proxy

    @property
    def is_settled(self) -> bool:
        """Whether it has nothing to do until the simulator continues. The caller must hold `Traffic.changed`."""
        if self.activity in (Activity.RECEIVING, Activity.SENDING):
            return not self._can_continue(0)
        return self.activity is Activity.PARKED

    def become(self, activity: Activity) -> None:
        with self.traffic.changed:
            self.activity = activity
            self.traffic.changed.notify_all()

    def _can_continue(self, timeout_seconds: float | None) -> bool:
        return is_ready(self._watched, timeout_seconds, to_send=self.activity is Activity.SENDING)

    def _idle(self, activity: Activity) -> None:
        self.become(activity)
        while True:
            self._can_continue(None)
            with self.traffic.changed:
                # `WireProtocol.release` may have read from the server in the meantime.
                if self._can_continue(0):
                    self.activity = Activity.BUSY
                    return


def is_ready(sockets: Iterable[socket.socket], timeout_seconds: float | None = 0, *, to_send: bool = False) -> bool:
    """Return whether one of the sockets can be read, or written, within a real duration."""
    poll = select.poll()
    for candidate in sockets:
        poll.register(candidate, select.POLLOUT if to_send else select.POLLIN)
    return bool(poll.poll(None if timeout_seconds is None else timeout_seconds * 1000))


def local_port(descriptor: int) -> int | None:
    """Return the port from which a client's socket connects, or None if it has none."""
    with socket.socket(fileno=os.dup(descriptor)) as duplicate:
        address = duplicate.getsockname()
    return address[1] if isinstance(address, tuple) else None
