"""The client against an embedded engine, over loopback and the data directory's socket."""

from __future__ import annotations

import io
import json
from collections.abc import AsyncGenerator
from contextlib import aclosing
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
import trio

import graft
from graft.api.bundles import SCHEME
from graft.api.membership import ChangeResult
from graft.api.runs import MapView
from graft.client import Client, Start
from graft.client import starts as start_stream
from graft.client.starts import StartStream
from graft.client.streams import FIRST_PAGE, read_events
from graft.errors import (
    GraftError,
    InvalidParams,
    PlanError,
    Rejected,
    RunConflict,
    StoreCorrupt,
    UnknownRun,
    Unreachable,
    UsageError,
)
from graft.member.embedded.engine import Embedded
from graft.member.embedded.socket import open_socket
from graft.plan import Block, Node, Plan, plan_hash
from graft.plan.actions import GroupAction
from graft.platform.sockets import MAX_SOCKET_PATH
from graft.service.maintenance.backup_format import MAGIC
from graft.service.plan_registry import PlanRegistry
from graft.service.runs import Runs
from graft.storage.owner_socket import short_path
from graft.transport.proto import graft_pb2 as pb
from tests.support.cancelling import cancelled_everywhere
from tests.support.servers import open_engine, open_services, plan_of
from tests.support.waiting import until

FLOW = """
graft = 1
name = "shop"
[params.n]
type = "int"
default = 1
[params.wait]
type = "string"
default = "go"
[nodes.a]
run = "echo hello; echo oops >&2"
output = "text"
[nodes.items]
needs = ["a"]
for_each = "${ [1, 2, 3] }"
value = "${ item * params.n }"
[nodes.hold]
needs = ["items"]
run = 'until test -e "$W"; do sleep 0.05; done'
env = { W = "${ params.wait }" }
[outputs]
items = "${ items.out }"
"""
PLAN = plan_of(FLOW)
TINY = plan_of('graft = 1\nname = "tiny"\n[nodes.a]\nvalue = 1\n')
CACHED = plan_of('graft = 1\nname = "cached"\n[nodes.a]\nrun = "echo 1"\ncache = "1d"\n')
BAD = plan_of('graft = 1\nname = "bad"\n[nodes.a]\nrun = "test -e ok"\n')


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncGenerator[Embedded]:
    async with open_engine(tmp_path) as opened:
        yield opened


@pytest.fixture
async def client(engine: Embedded) -> AsyncGenerator[Client]:
    async with open_services(engine) as address, Client(address, patience_seconds=5) as opened:
        yield opened


def test_the_package_exports_the_client() -> None:
    assert graft.Client is Client


async def test_a_run_from_start_to_end(client: Client, engine: Embedded, tmp_path: Path) -> None:
    run_id = await client.start(PLAN, {"n": 7}, base=tmp_path)
    assert run_id.startswith("shop-")
    (tmp_path / "go").touch()
    seen = [event async for event in client.watch(run_id)]
    assert seen == list(engine.events(run_id))
    assert seen == list(await client.events(run_id))
    assert list(await client.events(run_id, seen[4].seq)) == seen[5:]
    view = await client.get(run_id)
    assert view == engine.run_view(run_id)
    assert view.outputs == {"items": [7, 14, 21]}
    assert view == await client.wait(run_id)
    assert await client.summary(run_id) == engine.summary(run_id)
    step = await client.step(run_id, "items")
    assert (step.status, json.loads(step.out or b""), step.items) == (
        "succeeded",
        [7, 14, 21],
        MapView(3, ("1", "2", "3")),
    )
    assert (await client.step(run_id, "items[1]")).items is None


async def test_a_recursive_group_is_rejected(client: Client) -> None:
    """The compiler never produces such a plan, but a client can send one."""
    endless = Plan("f", (Block("flow", "f", (Node("g", GroupAction(0)),)),))
    with trio.fail_after(60), pytest.raises(PlanError, match="g opens block 0"):
        await client.start(endless)


async def test_reading_and_following_logs(client: Client, tmp_path: Path) -> None:
    run_id = await client.start(PLAN, base=tmp_path)
    followed = []
    async for line in client.logs(run_id, follow=True):
        (tmp_path / "go").touch()  # the run finishes only after its first line has arrived
        followed.append((line.path, line.stream, line.text))
    assert sorted(followed) == [("a", "err", "oops"), ("a", "out", "hello")]
    whole = [(line.path, line.stream, line.text) async for line in client.logs(run_id)]
    assert sorted(whole) == sorted(followed)
    assert [line async for line in client.logs(run_id, "hold")] == []


async def test_cached_results_are_reused_listed_and_deleted(client: Client, engine: Embedded, tmp_path: Path) -> None:
    async def source_of(run_id: str, *, no_cache: bool = False) -> str:
        await client.start(CACHED, base=tmp_path, run_id=run_id, no_cache=no_cache)
        return (await client.wait(run_id)).steps[0].reason.partition(",")[0]

    assert [await source_of("one"), await source_of("two")] == ["", "taken from one/a"]
    assert await source_of("three", no_cache=True) == ""
    assert (await client.step("three", "a")).why_ran == "caching is disabled for this run"
    (entry,) = await client.cached("cached")
    assert (entry.run_id, entry.node, (entry,)) == ("three", "cached/a", tuple(engine.cached()))
    assert [await client.uncache("other"), await client.uncache("cached/a"), await client.uncache()] == [0, 1, 0]


async def test_starts_are_idempotent(client: Client) -> None:
    assert await client.start(TINY, run_id="mine") == "mine"
    assert await client.start(TINY, run_id="mine") == "mine"
    assert len(await client.list()) == 1
    with pytest.raises(RunConflict, match="run mine already exists"):
        await client.start(PLAN, run_id="mine")


async def test_an_evicted_plan_is_resent(engine: Embedded) -> None:
    """A plan's first start is a unary call. Later ones share a stream and send only its hash."""
    sizes = []

    def wrap(name: str, handler: Any) -> Any:
        async def start(request: pb.StartRequest, caller: Any) -> Any:
            sizes.append(len(request.plan) > 0)
            return await handler(request, caller)

        return start if name == "Start" else handler

    async with open_services(engine, wrap=wrap) as first, Client(first, patience_seconds=5) as client:
        await client.start(TINY)
        await client.start(TINY)
        assert sizes == [True]
        client._starts._sent.add(plan_hash(PLAN))
        await client.start(PLAN)
        assert sizes == [True, True]


async def test_waiting_on_a_lagging_member(engine: Embedded) -> None:
    """`wait` begins with a stale read."""
    behind = [True]

    def wrap(name: str, handler: Any) -> Any:
        async def watch(request: pb.WatchRequest, caller: Any) -> AsyncGenerator[Any]:
            if request.read == pb.STALE and behind and behind.pop():
                raise UnknownRun(f"no run {request.run_id}")
            async for event in handler(request, caller):
                yield event

        return watch if name == "Watch" else handler

    async with open_services(engine, wrap=wrap) as address, Client(address) as client:
        assert (await client.wait(await client.start(TINY))).status == "succeeded"
        assert not behind
        with pytest.raises(UnknownRun):
            await client.wait("nobody")


async def test_streamed_starts_fail_independently(client: Client) -> None:
    await client.start(TINY)
    await client.start(TINY, run_id="mine")
    errors = []

    async def start(run_id: str, params: dict[str, Any]) -> None:
        try:
            await client.start(TINY, params, run_id=run_id)
        except GraftError as error:
            errors.append((run_id, type(error)))

    async with trio.open_nursery() as nursery:
        for run_id, params in (("a", {}), ("b", {"x": 1}), ("c/d", {}), ("e", {}), ("e", {})):  # the last one is a call
            nursery.start_soon(start, run_id, params)
    assert sorted(errors) == [("b", InvalidParams), ("c/d", UsageError)]
    assert {run.run_id for run in await client.list()} > {"a", "e", "mine"}


async def test_an_idle_start_stream_closes(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("graft.client.starts.IDLE_SECONDS", 0.05)
    for _ in range(3):
        await client.start(TINY)
    stream = client._starts._stream
    assert stream is not None
    await until(lambda: not stream.is_open)
    await client.start(TINY)
    assert client._starts._stream is not stream


@pytest.mark.parametrize(
    ("start", "error", "message"),
    [
        ({"params": {"n": "x", "m": 1}}, InvalidParams, "unknown param `m`\n  - `n`: expected int"),
        ({"run_id": "a/b"}, UsageError, "'a/b' is not a valid run id"),
        ({"run_id": "x" * 201}, UsageError, "is not a valid run id"),
        ({"given": {"nope": 1}}, UsageError, "the flow shop has no node nope"),
        ({"excluded": frozenset({"nope"})}, UsageError, "the flow shop has no node nope"),
    ],
)
async def test_invalid_starts(client: Client, start: dict[str, Any], error: type[Exception], message: str) -> None:
    with pytest.raises(error) as caught:
        await client.start(PLAN, **start)
    assert message in str(caught.value)
    assert not await client.list()


async def test_supplied_results_are_used(client: Client, tmp_path: Path) -> None:
    (tmp_path / "go").touch()
    run_id = await client.start(PLAN, base=tmp_path, given={"a": "given"}, excluded=frozenset({"hold"}))
    view = await client.wait(run_id)
    assert [(step.node, step.status) for step in view.steps[:1]] == [("a", "succeeded")]
    assert json.loads((await client.step(run_id, "a")).out or b"") == "given"
    assert [step.status for step in view.steps if step.node == "hold"] == ["skipped"]


@pytest.mark.parametrize("method", ["get", "summary", "events", "cancel", "retry", "resume", "wait"])
async def test_an_unknown_run(client: Client, method: str) -> None:
    with pytest.raises(UnknownRun, match="there is no run nope"):
        await getattr(client, method)("nope")


async def test_streams_of_an_unknown_run(client: Client) -> None:
    for stream in (client.watch("nope"), client.logs("nope"), client.logs("nope", follow=True)):
        with pytest.raises(UnknownRun):
            await anext(stream)


async def test_an_unknown_step(client: Client) -> None:
    run_id = await client.start(TINY)
    with pytest.raises(UnknownRun, match="has no step b"):
        await client.step(run_id, "b")
    with pytest.raises(UnknownRun, match="has no step b"):
        await client.cancel(run_id, "b")


async def test_runs_are_paginated_newest_first(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("graft.client.streams.PAGE", 3)
    monkeypatch.setattr("graft.client.streams.FIRST_PAGE", 3)
    ids = [await client.start(TINY, run_id=f"{'ab'[i % 2]}{i}") for i in range(8)]
    assert [run.run_id for run in await client.list()] == ids[::-1]
    assert [run.run_id for run in await client.list(4)] == ids[::-1][:4]
    assert [run.run_id for run in await client.list(prefix="a")] == ["a6", "a4", "a2", "a0"]
    assert [run.run_id for run in await client.list(1, prefix="b")] == ["b7"]
    history = [event async for event in client.watch("a0")]
    assert list(await client.events("a0")) == history
    assert len(history) == 3


async def test_a_long_history_is_fetched_on_demand(
    client: Client, engine: Embedded, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_id = await client.start(plan_of("graft = 1\nname = 'f'\n[nodes.a]\nfor_each = '${ range(300) }'\nvalue = 1\n"))
    await client.wait(run_id)
    history, fetched = list(engine.events(run_id)), list[int]()

    async def request_events(request: pb.EventsRequest) -> pb.EventsReply:
        reply: pb.EventsReply = await client._call("Workflows", "Events", request)
        fetched.append(len(reply.events))
        return reply

    monkeypatch.setattr("graft.client.client.read_events", lambda _, request: read_events(request_events, request))
    own = [event for event in history if event.path == "a[257]"]
    assert list(await client.events(run_id, step="a[257]")) == own != []
    assert sum(fetched) == len(own)
    assert list(await client.events(run_id, own[0].seq, step="a[257]")) == own[1:]
    fetched.clear()
    async with aclosing(client.event_pages(run_id)) as pages:
        assert await anext(pages) == history[:FIRST_PAGE]
        assert fetched == [FIRST_PAGE]
        assert [event async for page in pages for event in page] == history[FIRST_PAGE:]


async def test_a_step_without_a_name_is_not_the_whole_run(client: Client, engine: Embedded) -> None:
    run_id = await client.start(plan_of("graft = 1\nname = 'f'\n[nodes.a]\nwait = 'signal'\nsignal = 'go'\n"))
    for operation in (engine.cancel, client.cancel, engine.retry, client.retry):
        with pytest.raises(UnknownRun, match="has no step"):
            await operation(run_id, "")
    assert engine.status(run_id) == "running"


@pytest.mark.release
@pytest.mark.slow
async def test_the_client_survives_cancellation_at_any_point(client: Client) -> None:
    run_id = await client.start(TINY)
    await client.wait(run_id)

    async def work() -> None:
        await client.wait(run_id)
        await client.start(TINY)
        _ = [line async for line in client.logs(run_id)]
        _ = [started async for started in client.start_many([Start(TINY)] * 3)]

    async with aclosing(cancelled_everywhere(work)) as attempts:
        async for _ in attempts:
            with trio.fail_after(60):
                assert (await client.summary(run_id)).status == "succeeded"


async def test_cancel_retry_and_resume(client: Client, engine: Embedded, tmp_path: Path) -> None:
    run_id = await client.start(PLAN, base=tmp_path)
    await client.cancel(run_id)
    assert (await client.wait(run_id)).status == "cancelled"
    with pytest.raises(RunConflict):
        await client.cancel(run_id)
    with pytest.raises(RunConflict):
        await client.resume(run_id)
    bad = await client.start(BAD, base=tmp_path)
    assert (await client.wait(bad)).status == "failed"
    (tmp_path / "ok").touch()
    await client.retry(bad)
    again = await client.wait(bad)
    assert (again.status, again.generation) == ("succeeded", 2)


async def test_upgrade(client: Client, engine: Embedded, tmp_path: Path) -> None:
    """A running step that has changed is stopped first."""
    old = FLOW.replace('until test -e "$W"; do sleep 0.05; done', "sleep 3600")
    run_id = await client.start(plan_of(old), base=tmp_path)
    await until(lambda: engine.run_view(run_id).steps[2].status == "running")
    with pytest.raises(RunConflict, match="not tiny"):
        await client.upgrade(run_id, TINY)
    (tmp_path / "go").touch()
    await client.upgrade(run_id, PLAN, reason="it hung")
    result = await client.wait(run_id)
    assert (result.status, result.outputs, result.upgrades) == ("succeeded", {"items": [1, 2, 3]}, 1)


@pytest.mark.release
async def test_many_starts_in_one_stream(client: Client) -> None:
    async def starts() -> AsyncGenerator[Start]:
        for number in range(700):
            yield Start(TINY, run_id=f"r{number}")
        yield Start(PLAN, {"n": "no number"}, run_id="wrong")

    errors = {started.run_id: started.error async for started in client.start_many(starts())}
    assert isinstance(errors.pop("wrong"), InvalidParams)
    assert errors == {f"r{number}": None for number in range(700)}
    assert len(await client.list()) == 700


async def test_starts_with_the_same_id_have_a_result_each(client: Client) -> None:
    with trio.fail_after(60):
        results = [started async for started in client.start_many([Start(TINY, run_id="r")] * 600)]
    assert [(started.run_id, started.error) for started in results] == [("r", None)] * 600


async def test_a_streamed_start_is_validated_and_idempotent(client: Client) -> None:
    await client.start(PLAN, run_id="first")
    for _ in range(2):
        assert await client.start(PLAN, run_id="second") == "second"
    with pytest.raises(RunConflict, match="or different params"):
        await client.start(PLAN, {"n": 2}, run_id="second")
    with pytest.raises(InvalidParams):
        await client.start(PLAN, {"n": "no number"})


async def test_a_streamed_start_registers_a_collected_plan_again(
    client: Client, engine: Embedded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(PlanRegistry, "_is_registered", lambda *_, **__: True)
    (started,) = [result async for result in client.start_many([Start(TINY)])]
    assert started.error is None
    assert (await engine.wait(started.run_id)).status == "succeeded"


async def test_a_start_in_a_stream_needs_its_bundle(client: Client) -> None:
    await client.start(TINY)
    with pytest.raises(UsageError, match="bundle"):
        await client.start(TINY, base=SCHEME + "0" * 64)


async def test_a_large_start_bypasses_the_stream(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    await client.start(TINY)
    monkeypatch.setattr(start_stream, "LARGE_BYTES", 0)
    monkeypatch.setattr(StartStream, "start", None)  # so it is a call
    assert await client.start(TINY, run_id="large") == "large"


async def test_an_error_in_the_source_propagates(client: Client) -> None:
    async def starts() -> AsyncGenerator[Start]:
        yield Start(TINY, run_id="first")
        raise ZeroDivisionError

    async with aclosing(client.start_many(starts())) as results:
        assert (await anext(results)).run_id == "first"
        with pytest.raises(ZeroDivisionError):
            await anext(results)


# The socket of a directory


async def test_the_socket_serves_the_same_api(engine: Embedded, tmp_path: Path) -> None:
    data = tmp_path / "data"
    async with open_socket(engine, data) as driver:
        assert (data / "socket").stat().st_mode & 0o777 == 0o600
        async with Client(f"unix:{data}/socket", patience_seconds=0) as client:
            run_id = await client.start(TINY)
            assert (await client.wait(run_id)).status == "succeeded"
            assert [line async for line in client.logs(run_id)] == []
        assert driver.total >= 3
        await until(lambda: not driver.active)
    assert not (data / "socket").exists()


async def test_the_socket_counts_each_start_of_a_stream(
    engine: Embedded, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = tmp_path / "data"
    async with open_socket(engine, data) as driver, Client(f"unix:{data}/socket", patience_seconds=0) as client:
        for _ in range(2):  # the first has to register its plan
            assert [started.error async for started in client.start_many([Start(TINY)])] == [None]
        assert (driver.total, driver.active) == (4, 0)  # including the connection and the check of the version
        monkeypatch.setattr(Runs, "submit_start", None)
        with pytest.raises(GraftError):
            await anext(client.start_many([Start(TINY)]))
        assert (driver.total, driver.active) == (5, 0)


async def test_a_path_that_is_too_long_for_a_socket(tmp_path: Path) -> None:
    deep = tmp_path / ("d" * 60) / ("e" * 60)
    deep.mkdir(parents=True)
    async with open_engine(deep) as engine, open_socket(engine, deep / "data"):
        with short_path(deep / "data") as path:
            assert len(path) <= MAX_SOCKET_PATH
            async with Client(f"unix:{path}", patience_seconds=0) as client:
                assert await client.list() == ()
    assert not (deep / "data" / "socket").exists()


async def test_a_stale_socket_is_replaced(engine: Embedded, tmp_path: Path) -> None:
    (tmp_path / "data" / "socket").write_text("left by a dead process")
    address = f"unix:{tmp_path}/data/socket"
    async with open_socket(engine, tmp_path / "data"), Client(address, patience_seconds=0) as client:
        assert await client.list() == ()


async def test_a_socket_failure_does_not_stop_the_engine(engine: Embedded, tmp_path: Path) -> None:
    (tmp_path / "data" / "socket").mkdir()
    messages: list[str] = []
    async with open_socket(engine, tmp_path / "data", messages.append):
        await engine.start_run(Start(TINY, {}, base=tmp_path))
    assert len(messages) == 1
    assert messages[0].startswith("other processes cannot reach this one: ")


async def test_a_missing_socket_fails_immediately(tmp_path: Path) -> None:
    with trio.fail_after(60):
        async with Client(f"unix:{tmp_path}/socket", patience_seconds=0) as client:
            with pytest.raises(Unreachable) as caught:
                await client.list()
    assert caught.value.exit_code == 6
    assert not caught.value.sent


# The cluster


class FakeCluster:
    """A membership that records its calls."""

    def __init__(self, backup: bytes = b"") -> None:
        self.calls: list[tuple[Any, ...]] = []
        self._backup = backup

    def __getattr__(self, name: str) -> Any:
        async def change(*arguments: Any, **more: Any) -> ChangeResult:
            if "bad" in arguments:
                raise Rejected("not now", reason="busy")
            self.calls.append((name, *arguments, *more.items()))
            return ChangeResult(7, "done")

        return change

    async def backup(self, *, with_files: bool = True) -> AsyncGenerator[bytes]:
        for at in range(0, len(self._backup), 1000):
            yield self._backup[at : at + 1000]


async def test_changes_of_a_cluster(engine: Embedded) -> None:
    fake = FakeCluster()
    async with open_services(engine, membership=fake) as address, Client(address) as client:
        changes = [
            await client.add_member("n4", "h:1", "executor"),
            await client.remove_member("n4"),
            await client.set_role("n3", "executor"),
            await client.transfer("n2"),
            await client.drain("n1", undo=True),
            await client.raise_version(3),
            await client.take_snapshot(),
        ]
        assert changes == [ChangeResult(7, "done")] * 7
        with pytest.raises(UsageError, match="unknown role 'king'"):
            await client.set_role("n1", "king")
        with pytest.raises(UsageError, match="unknown role 'learner'"):
            await client.set_role("n1", "learner")
        with pytest.raises(UsageError, match="unknown role 'learner'"):
            await client.add_member("n1", "h:1", "learner")
        with pytest.raises(UsageError, match="member name is required"):
            await client.remove_member("")
        with pytest.raises(Rejected) as caught:
            await client.remove_member("bad")
        assert caught.value.reason == "busy"
    assert fake.calls == [
        ("add_member", "n4", "h:1", "executor"),
        ("remove_member", "n4"),
        ("set_role", "n3", "executor"),
        ("transfer", "n2"),
        ("drain", "n1", ("undo", True)),
        ("raise_version", 3),
        ("take_snapshot",),
    ]


async def test_a_backup_arrives_whole_or_not_at_all(engine: Embedded) -> None:
    data = sha256(b"x").digest() * 5000

    def spoil(name: str, handler: Any) -> Any:
        async def backup(request: Any, caller: Any) -> AsyncGenerator[Any]:
            async for chunk in handler(request, caller):
                if len(chunk.data) == 1000 or chunk.size:
                    yield chunk

        return backup if name == "Backup" else handler

    membership = FakeCluster(data + b"the end")
    async with open_services(engine, membership=membership) as address, Client(address) as client:
        file = io.BytesIO()
        assert await client.backup(file) == len(data) + 7
        assert file.getvalue() == data + b"the end"
    async with open_services(engine, membership=membership, wrap=spoil) as address, Client(address) as client:
        with pytest.raises(StoreCorrupt, match="damaged or incomplete"):
            await client.backup(io.BytesIO())


async def test_the_embedded_engine_rejects_cluster_changes(client: Client, engine: Embedded) -> None:
    await client.start(TINY)
    status = await client.status()
    assert (status.member, status.leader, status.role, status.has_quorum) == ("local", "local", "leader", True)
    assert status.applied > 0
    assert [member.id for member in await client.members()] == ["local"]
    with pytest.raises(RunConflict, match="does not support cluster changes"):
        await client.remove_member("local")
    file = io.BytesIO()
    await client.backup(file)
    assert file.getvalue().startswith(MAGIC)
