"""Connections that raise no audit event must not be used in an async flow's function, which is replayed."""

import socket
import sqlite3
import ssl
from contextlib import closing, suppress

import pytest

import graft
from graft import flow, signal
from graft.engine import calls
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401
from tests.database.banks import move
from tests.database.test_transactions import MOVED, UNCHANGED, only

# ruff: noqa: F811


@flow
async def acts(waits: bool = False):
    result = None
    with suppress(graft.errors.GraftError, sqlite3.Error):  # the flow fails all the same
        result = probe.values["action"]()
    if waits:
        await signal("go")
    return result


def transfer(bank):
    with bank.connect() as connection:
        move(connection, 30)
        connection.commit()


@only("sqlite3", "sqlalchemy-sqlite", "psycopg")
async def test_a_write_is_refused_before_it_happens(local, bank):
    probe.values["action"] = lambda: transfer(bank)
    error = await local.fail(acts)
    assert ("cannot modify a database" if bank.is_sqlite else "cannot use the network") in error.title
    assert bank.balances() == UNCHANGED


@only("psycopg")
async def test_an_open_postgresql_connection_is_refused(local, bank):
    with bank.connect() as connection:
        probe.values["action"] = lambda: move(connection, 30)
        assert "cannot use the network" in (await local.fail(acts)).title
    assert bank.balances() == UNCHANGED


@only("psycopg")
async def test_psycopg2_is_refused(local, bank):
    psycopg2 = pytest.importorskip("psycopg2")
    probe.values["action"] = lambda: psycopg2.connect(bank.address).close()
    assert "cannot use the network" in (await local.fail(acts)).title


@only("sqlite3")
async def test_sqlite_may_be_read_and_used_in_memory(local, bank):
    def read():
        with closing(sqlite3.connect(":memory:")) as scratch:
            scratch.executescript("CREATE TABLE t (n); INSERT INTO t VALUES (1)")
        return bank.balances()

    probe.values["action"] = read
    await local.start(acts, waits=True)
    await local.reach("go")
    await local.crash()
    await local.runs.signal("r", "go")
    assert await local.result() == UNCHANGED


@flow
async def writes_in_a_step():
    with closing(probe.values["bank"].connect_directly(check_same_thread=False)) as connection:
        await graft.step("move", lambda: [move(connection, 30), connection.commit()])


@only("sqlite3")
async def test_an_inline_step_may_write_with_the_functions_connection(local, bank):
    probe.values["bank"] = bank
    await local.run(writes_in_a_step)
    assert bank.balances() == MOVED


@only("sqlite3", "psycopg")
async def test_an_older_history_replays(local, bank, monkeypatch):
    monkeypatch.setattr(calls, "HISTORY_VERSION", 0)
    probe.values["action"] = lambda: bank.query("UPDATE accounts SET cents = 1")
    await local.start(acts, waits=True)
    await local.reach("go")
    await local.crash()
    await local.runs.signal("r", "go")
    assert (await local.result(), bank.balances()) == ([], [1, 1])


@pytest.mark.parametrize("method", ["send", "sendall", "sendmsg", "tls"])
async def test_an_open_socket_is_refused(local, method):
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        if method == "tls":
            client = ssl.create_default_context().wrap_socket(
                client, server_hostname="a", do_handshake_on_connect=False
            )
            client.setblocking(False)
        send = getattr(client, "sendall" if method == "tls" else method)
        probe.values["action"] = lambda: send([b"x"] if method == "sendmsg" else b"x")
        with client:
            assert "cannot use the network" in (await local.fail(acts)).title
        with server.accept()[0] as peer:
            assert peer.recv(1) == b""


async def test_a_socket_pair_may_wake_another_thread(local):
    reader, writer = socket.socketpair()
    with reader, writer:
        probe.values["action"] = lambda: writer.send(b"x")
        assert await local.run(acts) == 1
