"""`enqueue_many` against a server: its log entries, its limits, and what it reports when it fails midway."""

import socket
from contextlib import asynccontextmanager
from types import SimpleNamespace
from uuid import UUID

import pytest
import trio
from attrs import evolve
from grpclib.const import Status
from grpclib.exceptions import GRPCError

import graft
from graft.api.starts import Start
from graft.errors import Denied, GraftError, IncompleteBatch, NoQuorum, NoRoom, Rejected, RunConflict, Unreachable
from graft.plan import Concurrency
from graft.sdk.batches import sending
from graft.sdk.outbox.session import start_batch
from graft.service.local import LocalService
from graft.transport.bare_connection import BareConnection
from graft.transport.calls import CallDispatcher
from graft.transport.proto import graft_pb2 as pb
from graft.transport.rate_limits import RatePolicy
from graft.transport.statuses import encode_error
from tests.engine.test_coalescing import alone
from tests.support import servers
from tests.support.engines import task
from tests.support.servers import open_engine, open_services

app = graft.App("mail")
impatient = graft.App("impatient", connect_timeout=0.1)


@app.task
def send(value) -> None: ...


@app.flow(concurrency={"limit": 1})
async def in_turn(value: int) -> None: ...


@app.task(concurrency={"key": graft.expression("params.to.id")})
def deliver(to: dict, body=None) -> None: ...


@impatient.task
def hurry(value) -> None: ...


@pytest.fixture
def serve(tmp_path, monkeypatch):
    """Return a function that opens the apps' server. `intercept(request, handle)` answers each start."""

    @asynccontextmanager
    async def open_server(intercept=lambda request, handle: handle()):
        def wrap(name, handler):
            if name != "StartMany":
                return handler
            return lambda request, caller: intercept(request, lambda: handler(request, caller))

        async with open_engine(tmp_path) as engine, open_services(engine, wrap=wrap) as address:
            monkeypatch.setenv("GRAFT_SERVER", address)
            try:
                yield engine
            finally:
                await trio.to_thread.run_sync(graft.shutdown)

    return open_server


async def run_ids(engine):
    return sorted(run.run_id for run in await LocalService(engine).list())


async def test_a_batch_takes_few_log_entries(serve):
    async with serve() as engine:
        await send.aenqueue(0)
        before = engine.host.driver.applied
        runs = await send.aenqueue_many(map(send.prepare, range(600)))
        assert engine.host.driver.applied - before <= 60
        assert len({run.id for run in runs}) == 600
        assert all(run.created for run in runs)


async def test_calls_with_different_keys_share_their_log_entries(serve):
    async with serve() as engine:
        await deliver.aenqueue({"id": "first"})
        before = engine.host.driver.applied
        await deliver.aenqueue_many(deliver.prepare({"id": key}) for key in range(100))
        assert engine.host.driver.applied - before <= 50


async def test_a_rate_limit_slows_a_batch_down(serve, monkeypatch):
    monkeypatch.setattr(servers, "QUICK", evolve(servers.QUICK, rates=RatePolicy((5, 50))))
    async with serve():
        assert len(await send.aenqueue_many(map(send.prepare, range(40)))) == 40


@pytest.mark.parametrize(
    ("calls", "sizes"),
    [
        ([send.prepare(1)] * 5, [3, 2]),
        ([send.prepare("x" * 400), send.prepare(bytes(40)), send.prepare("x" * 2000), send.prepare(1)], [2, 1, 1]),
        ([send.using(coalesce=key).prepare(1) for key in "abab"], [2, 2]),
        ([in_turn.prepare(1), in_turn.prepare(2)], [1, 1]),
        ([deliver.prepare({"id": key}, bytes(1)) for key in (7, "7", "b", "b", "c")], [3, 2]),
        ([deliver.prepare({"id": UUID(int=key)}) for key in (1, 2, 1)], [2, 1]),
        ([deliver.prepare({"id": key, "body": bytes(size)}) for key, size in enumerate((1, 1, 2000))], [1, 1, 1]),
    ],
)
async def test_chunks_are_bounded_and_keep_the_order_of_related_calls(monkeypatch, calls, sizes):
    chunks = []

    async def send_starts(waiter, location, starts, uploads, report, **options):
        chunks.append(len(starts))
        for index, start in enumerate(starts):
            report(index, sending.StartOutcome(start.run_id, created=True))

    monkeypatch.setattr(sending, "send_starts", send_starts)
    monkeypatch.setattr(sending, "MAX_CHUNK_STARTS", 3)
    monkeypatch.setattr(sending, "MAX_CHUNK_BYTES", 1500)
    await calls[0].target.aenqueue_many(calls)
    assert chunks == sizes


async def test_rows_of_the_outbox_wait_only_for_those_with_their_key(autojump_clock):
    plan = alone(task("work", concurrency=Concurrency(key=("attr", ("var", "params"), "to"))))
    sent_at = {}

    async def submit_start(start):
        sent_at[start.run_id] = trio.current_time()
        await trio.sleep(1)
        return sending.StartOutcome(start.run_id, created=True)

    rows = [(Start(plan, {"to": name[0]}, "", name), {}) for name in ("a1", "a2", "b1", "b2", "c1")]
    assert await start_batch(SimpleNamespace(submit_start=submit_start), rows, None) == {}
    assert sent_at == {"a1": 0, "b1": 0, "c1": 0, "a2": 1, "b2": 1}


@pytest.mark.parametrize("name", [{}, {"id": "one"}, {"alias": "one"}, {"coalesce": "one"}])
async def test_a_call_without_a_definite_response_is_unknown_and_is_not_started_twice(serve, monkeypatch, name):
    monkeypatch.setattr(sending, "MAX_CHUNK_STARTS", 1)
    requests = []

    async def hide_second_reply(request, handle):
        requests.append(request)
        reply = await handle()
        if len(requests) != 2:
            return reply
        return pb.StartReply(run_id=request.run_id, error=encode_error(NoRoom("the store is nearly full")))

    async with serve(hide_second_reply) as engine:
        with pytest.raises(IncompleteBatch, match=r"1 may have been accepted \(call 1\), 1 not sent") as raised:
            await send.aenqueue_many([send.prepare(0), send.using(**name).prepare(1), send.prepare(2)])
        error = raised.value
        assert (list(error.accepted), error.refused, error.unknown, error.unsent) == ([0], {}, [1], [2])
        assert isinstance(error.failure, NoRoom)
        runs = [error.accepted[0], *await send.aenqueue_many(error.remaining)]
        assert await run_ids(engine) == sorted(run.id for run in runs)
        assert [run.created for run in runs] == [True] * 3


async def test_a_cancelled_batch_keeps_its_cancellation_and_notes_its_progress(serve, monkeypatch):
    monkeypatch.setattr(sending, "MAX_CHUNK_STARTS", 1)
    scope = trio.CancelScope()

    async def cancel_at_second(request, handle):
        if request.run_id == "b":
            scope.cancel()
            await trio.sleep_forever()
        return await handle()

    async with serve(cancel_at_second):
        with scope, pytest.raises(trio.Cancelled, match=r"1 accepted .*1 may have been accepted .*1 not sent"):
            await send.aenqueue_many(send.using(id=id).prepare(1) for id in "abc")


def test_an_outage_stops_a_batch(monkeypatch):
    monkeypatch.setattr(sending, "MAX_CHUNK_STARTS", 2)
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        monkeypatch.setenv("GRAFT_SERVER", f"127.0.0.1:{unused.getsockname()[1]}")
        try:
            with pytest.raises(IncompleteBatch, match="pass this error's `remaining`") as raised:
                hurry.enqueue_many(map(hurry.prepare, range(3)))
        finally:
            graft.shutdown()
    assert isinstance(raised.value.failure, Unreachable)
    assert (raised.value.refused, raised.value.unknown, raised.value.unsent) == ({}, [], [0, 1, 2])
    assert "may still take effect" not in str(raised.value)


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"GRAFT_SERVER": "https://127.0.0.1:1"}, "not a server address"),
        ({"GRAFT_SERVER": "127.0.0.1:1"} | {f"GRAFT_TLS_{name}": "gone" for name in ("CA", "CERT", "KEY")}, "gone"),
        ({"GRAFT_DATA": "file/data"}, "not a directory"),
    ],
)
def test_a_configuration_error_is_raised_as_by_enqueue(monkeypatch, tmp_path, variables, message):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").touch()
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    try:
        with pytest.raises(GraftError, match=message) as raised:
            send.enqueue_many([send.prepare(1)])
    finally:
        graft.shutdown()
    assert not isinstance(raised.value, IncompleteBatch)


async def test_failed_tls_is_raised_as_by_enqueue(serve, monkeypatch):
    def distrust(self):
        raise Denied("its certificate is not trusted", reason="foreign_authority")

    monkeypatch.setattr(BareConnection, "_exchange_prefaces", distrust)
    async with serve():
        with pytest.raises(Unreachable, match="not trusted"):
            await send.aenqueue_many([send.prepare(1)])


@pytest.mark.parametrize("allowed_streams", [0, 1])
async def test_a_denial_rules_out_only_its_own_try(serve, monkeypatch, allowed_streams):
    streams = []

    def authorize(self, method, caller):
        if method == "Workflows/StartMany":
            streams.append(method)
            if len(streams) > allowed_streams:
                raise GRPCError(Status.PERMISSION_DENIED, "a viewer may not")

    async def lose_reply(request, handle):
        await handle()
        raise GRPCError(Status.UNAVAILABLE, "lost")

    monkeypatch.setattr(CallDispatcher, "authorize", authorize)
    async with serve(lose_reply) as engine:
        with pytest.raises(IncompleteBatch if allowed_streams else Denied, match="a viewer may not") as raised:
            await send.aenqueue_many([send.prepare(1)])
        assert len(await run_ids(engine)) == allowed_streams
    if allowed_streams:
        assert raised.value.unknown == [0]
        assert raised.value.hint.startswith("resolve the cause")


@pytest.mark.parametrize("lost_replies", [0, 1])
async def test_a_refusal_rules_out_only_its_own_try(serve, lost_replies):
    requests = []

    async def refuse(request, handle):
        requests.append(request)
        if len(requests) <= lost_replies:
            await handle()
            raise GRPCError(Status.UNAVAILABLE, "lost")
        return pb.StartReply(run_id=request.run_id, error=encode_error(RunConflict("the quota is reached")))

    async with serve(refuse):
        with pytest.raises(IncompleteBatch, match="the quota is reached") as raised:
            await send.aenqueue_many([send.prepare(1)])
    error = raised.value
    assert (list(error.refused), error.unknown) == (([], [0]) if lost_replies else ([0], []))
    assert error.hint.startswith("resolve the cause")


async def test_a_stream_that_ends_at_a_rate_limit_rules_out_only_the_starts_without_a_reply(serve, monkeypatch):
    streams = []

    async def reject_second(self, method, caller, max_seconds):
        raise Rejected("too many calls", reason="rate_limited", retry_after=1)

    def deny_second_stream(self, method, caller):
        streams.append(method)
        if streams.count("Workflows/StartMany") > 1:
            raise GRPCError(Status.PERMISSION_DENIED, "a viewer may not")

    async def leave_in_doubt(request, handle):
        await handle()
        return pb.StartReply(run_id=request.run_id, error=encode_error(NoQuorum("no quorum")))

    monkeypatch.setattr(servers, "QUICK", evolve(servers.QUICK, rates=RatePolicy((1000, 1000))))
    monkeypatch.setattr(CallDispatcher, "_wait_for_rate", reject_second)
    monkeypatch.setattr(CallDispatcher, "authorize", deny_second_stream)
    async with serve(leave_in_doubt):
        with pytest.raises(IncompleteBatch) as raised:
            await send.aenqueue_many(map(send.prepare, range(3)))
    assert (raised.value.unknown, raised.value.unsent) == ([0], [1, 2])
