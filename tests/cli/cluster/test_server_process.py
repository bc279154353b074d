"""Internals of `graft serve`: discovery, logging and reloading."""

from __future__ import annotations

import errno
import json
import logging
import re
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import evolve

from graft.config import load
from graft.config.fields import Seconds
from graft.errors import DiscoveryUnfit, GraftError, NoQuorum
from graft.member.discovery.mdns import make as make_mdns
from graft.member.discovery.records import DiscoveryContext
from graft.member.server import cluster
from graft.observability.logs import set_up_logging
from graft.use_cases.cluster import server_process
from tests.support.waiting import until


@asynccontextmanager
async def a_member(tmp_path: Path) -> AsyncIterator[server_process._ServerState]:
    flags = {
        "node_id": "a",
        "storage.directory": str(tmp_path / "a"),
        "storage.quota": "256MiB",
        "storage.map_size": "1GiB",
        "transport.listen_port": 0,
        "discovery.founders": ["a"],
        "resources.worker_processes": 1,
        "security.plaintext": True,
    }
    box, stopping = server_process._ServerState(load(flags=flags)), trio.Event()
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server_process._run, box, stopping)
            await until(lambda: box.factory.cluster)
            yield box
            stopping.set()


def change(box: server_process._ServerState, **flags: Any) -> None:
    """Change the settings that the next reload reads."""
    sources = box.loaded.sources
    new = {name.replace("__", "."): value for name, value in flags.items()}
    box.loaded = evolve(box.loaded, sources=evolve(sources, flags={**sources.flags, **new}))


async def test_discovery_receives_ephemeral_port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With `listen_port = 0`, mDNS must announce the bound port, including after a reload."""
    opened: list[str] = []
    used: list[DiscoveryContext] = []

    async def first_look():
        return frozenset()

    @asynccontextmanager
    async def open_discovery(settings: Any, *, address: str) -> AsyncIterator[Any]:
        opened.append(address)
        yield SimpleNamespace(peers=frozenset(), use=used.append, first_look=first_look)

    monkeypatch.setattr(cluster, "open_discovery", open_discovery)
    monkeypatch.setattr(cluster, "make_source", lambda here: here)
    async with a_member(tmp_path) as box:
        assert box.factory.cluster is not None
        change(box, discovery__interval=5)
        await server_process._reload(box)
        inside = box.factory.cluster._serving
        assert inside.member is not None
        (registered,) = inside.member.host.engine.state.members.values()
        address = box.factory.cluster.address
        hello = inside.hello()
    port = int(address.rpartition(":")[2])
    assert port > 0
    assert opened == [address]
    assert [item.address for item in used] == [address]
    assert registered.address == hello.address == address
    pytest.importorskip("zeroconf")
    assert make_mdns(used[0]).own.port == port


@pytest.fixture
def root_logger() -> Iterator[logging.Logger]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield root
    root.handlers[:] = handlers
    root.setLevel(level)


@pytest.mark.parametrize(("number", "code"), [(errno.EADDRINUSE, 1), (errno.EADDRNOTAVAIL, 1), (errno.EACCES, 2)])
def test_transient_bind_error_is_not_a_config_error(number: int, code: int) -> None:
    """Exit code 2 disables restarts, so a member whose network came up late would stay down."""
    error = server_process.convert_bind_error(OSError(number, "cannot listen on h:1"))
    assert isinstance(error, GraftError)
    assert error.exit_code == code


@pytest.mark.parametrize("form", ["auto", "text", "json"])
def test_log_line_has_date_level_and_member(
    root_logger: logging.Logger, capsys: pytest.CaptureFixture[str], form: str
) -> None:
    """Merged logs must distinguish members and days."""
    set_up_logging(load(flags={"node_id": "graft-0", "observability.log_format": form}).settings)
    logging.getLogger("graft.serve").info("one\nline")
    logging.getLogger("graft.serve").warning("beware")
    first, second = capsys.readouterr().err.splitlines()
    if form == "json":
        records = [json.loads(line) for line in (first, second)]
        assert [(record["level"], record["member"]) for record in records] == [
            ("info", "graft-0"),
            ("warning", "graft-0"),
        ]
        assert all(re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:]{8}\.\d{3}Z", record["at"]) for record in records)
        assert records[0]["text"] == "one\nline"
    else:
        timestamp = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d[+-]\d{4}"
        assert re.fullmatch(rf"{timestamp} info graft-0: one.*line", first)
        assert re.fullmatch(rf"{timestamp} warning graft-0: beware", second)


@pytest.mark.parametrize("form", ["text", "json"])
def test_log_includes_traceback(root_logger: logging.Logger, capsys: pytest.CaptureFixture[str], form: str) -> None:
    """Error responses refer the caller to the log for the cause."""
    set_up_logging(load(flags={"node_id": "graft-0", "observability.log_format": form}).settings)
    try:
        raise RuntimeError("over\x1b and out")
    except RuntimeError as error:
        logging.getLogger("graft.serve").error("it failed", exc_info=error)
    first, *rest = capsys.readouterr().err.splitlines()
    if form == "json":
        assert "RuntimeError: over\x1b and out" in json.loads(first)["traceback"]
        assert rest == []
    else:
        assert first.endswith(" error graft-0: it failed")
        assert all(line.startswith("  ") for line in rest)
        assert rest[-1] == "  RuntimeError: over\\x1b and out"


async def test_member_survives_reload_without_leader(
    root_logger: logging.Logger, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Labels that change while there is no quorum are registered later."""
    async with a_member(tmp_path) as box:
        assert box.factory.cluster is not None
        member = box.factory.cluster._member

        async def refuse(command: Any) -> Any:
            raise NoQuorum("there is no leader")

        with monkeypatch.context() as patched:
            patched.setattr(member.submitter, "request", refuse)
            change(box, resources__labels={"disk": "fast"})
            await server_process._reload(box)
        await until(lambda: member.host.engine.state.members["a"].labels == (("disk", "fast"),))


async def test_member_survives_reload_with_unusable_discovery(
    root_logger: logging.Logger, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Clearing `discovery.peers` makes `auto` choose again, which fails in a pod without a service account."""

    def refuse(context: DiscoveryContext) -> Any:
        raise DiscoveryUnfit("the namespace cannot be read")

    async with a_member(tmp_path) as box:
        monkeypatch.setattr(cluster, "make_source", refuse)
        change(box, discovery__interval=5)
        await server_process._reload(box)
        assert "the settings were not reloaded: the namespace cannot be read" in caplog.text
        monkeypatch.undo()
        await server_process._reload(box)  # the failed reload applied nothing, so the change is still pending
        assert box.loaded.settings.discovery.interval == Seconds(5)


async def test_member_can_stop_during_reload(monkeypatch: pytest.MonkeyPatch) -> None:
    """Settings may come from an unresponsive server."""
    reading, stopping, box = trio.Event(), trio.Event(), server_process._ServerState(load(flags={"node_id": "a"}))

    async def read_for_ever(box: Any) -> None:
        reading.set()
        await trio.sleep_forever()

    async def signals() -> AsyncIterator[int]:
        yield signal.SIGHUP
        await reading.wait()
        yield signal.SIGTERM

    monkeypatch.setattr(server_process, "_reload", read_for_ever)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server_process._listen, signals(), box, stopping, trio.CancelScope())
            await stopping.wait()
            nursery.cancel_scope.cancel()
