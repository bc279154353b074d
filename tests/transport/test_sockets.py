"""Socket edge cases: writes that race with EOF, and connection failures."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from graft.transport.connections import parse_address
from graft.transport.limits import Limits
from graft.transport.sockets import SocketTransport, dial

ROUNDS = 30  # Trio runs tasks that are due together in any order
MUCH = bytes(4 << 20)  # exceeds the socket buffer


class Ends:
    """A socket wrapper that calls `told` after each read, to detect EOF."""

    def __init__(self, real: socket.socket, callback: Any) -> None:
        self._real, self._callback = real, callback

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    def recv(self, size: int) -> bytes:
        data = self._real.recv(size)
        self._callback()
        return data


class Deaf:
    def connection_made(self, transport: Any) -> None:
        pass

    def data_received(self, data: bytes) -> None:
        raise AssertionError("nobody sent anything")

    def pause_writing(self) -> None:
        pass

    def resume_writing(self) -> None:
        pass

    def connection_lost(self, exc: BaseException | None) -> None:
        pass


async def end_while_writing(nursery: trio.Nursery) -> None:
    ours, theirs = socket.socketpair()
    there: list[SocketTransport] = []

    async def write() -> None:
        there[0].write(MUCH)
        await trio.lowlevel.checkpoint()

    with theirs:
        ours.setblocking(False)
        theirs.shutdown(socket.SHUT_WR)
        ends: Any = Ends(ours, lambda: nursery.start_soon(write))
        there.append(SocketTransport(ends, None, Limits(), "there"))
        with trio.fail_after(60):
            await there[0].run(Deaf())


@pytest.mark.parametrize("host", ["a..b", "a" * 64])
async def test_invalid_hostname_raises_oserror(host: str) -> None:
    """Python raises a different exception for such names, which used to crash the dialling member."""
    with pytest.raises(OSError, match="is not a host name"):
        await dial(parse_address(f"{host}:7400"))


async def test_write_racing_with_eof_is_discarded() -> None:
    for _ in range(ROUNDS):
        async with trio.open_nursery() as nursery:
            await end_while_writing(nursery)


@contextmanager
def full(family: int, address: Any) -> Iterator[socket.socket]:
    """Yield a listener whose backlog is full."""
    with socket.socket(family) as listener, ExitStack() as stack:
        listener.bind(address)
        listener.listen(0)
        for _ in range(2):
            client = stack.enter_context(socket.socket(family))
            client.setblocking(False)
            client.connect_ex(listener.getsockname())
        yield listener


async def test_unresponsive_address_falls_back_to_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: a down host used up the timeout before other addresses were tried."""
    with full(socket.AF_INET, ("127.0.0.1", 0)) as down, socket.create_server(("127.0.0.1", 0)) as up:
        addresses = [
            (socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", node.getsockname()) for node in (down, up)
        ]

        monkeypatch.setattr(socket, "getaddrinfo", lambda *_: addresses)
        with trio.fail_after(60):
            connection = await dial(parse_address("members:1"))
        with connection:
            assert connection.getpeername() == up.getsockname()


async def test_hung_dns_does_not_exhaust_the_thread_pool(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every reconnection attempt blocks another thread in a lookup."""
    answers = threading.Event()

    def getaddrinfo(*arguments: Any) -> Any:
        if not arguments[-1] & socket.AI_NUMERICHOST:
            answers.wait(60)
        raise socket.gaierror(socket.EAI_NONAME, "there is no such name")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(dial, parse_address("members:1"))
        await trio.testing.wait_all_tasks_blocked()
        available = trio.to_thread.current_default_thread_limiter().available_tokens
        nursery.cancel_scope.cancel()
        answers.set()
    assert available


async def test_dial_waits_for_a_full_unix_socket_backlog(tmp_path: Path) -> None:
    """Regression test: the socket was treated as connected and then as closed by the peer."""
    path = str(tmp_path / "s")

    async def connect() -> None:
        with await dial(parse_address(f"unix:{path}")) as connection:
            assert connection.getpeername() == path

    with full(socket.AF_UNIX, path) as listener, trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connect)
            await trio.testing.wait_all_tasks_blocked()
            listener.accept()[0].close()
