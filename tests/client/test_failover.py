"""Failover: no request is applied twice, and no event is lost or duplicated."""

from __future__ import annotations

import time
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from graft.api.membership import ChangeResult, MemberView
from graft.client import Client, Start
from graft.errors import NoQuorum, Rejected, RunConflict, Unreachable, UsageError
from graft.member.embedded.engine import Embedded
from graft.security.certs import generate_dev_certificates
from graft.security.tls import ClientSecurity, ServerSecurity
from graft.transport.channel import Channel
from graft.transport.proto import graft_pb2 as pb
from graft.transport.server import open_server
from tests.support.servers import open_engine, open_services, plan_of
from tests.support.services import make_services
from tests.support.waiting import pause, until

TINY = plan_of('graft = 1\nname = "tiny"\n[nodes.a]\nvalue = 1\n')
BAD = plan_of('graft = 1\nname = "bad"\n[nodes.a]\nrun = "false"\n')
GATED = plan_of('graft = 1\nname = "gated"\n[nodes.a]\nrun = "until test -e go; do sleep 0.05; done"\n')
MANY = plan_of(
    """
    graft = 1
    name = "many"
    [nodes.items]
    for_each = "${ [i for i in [0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17,18,19]] }"
    run = "sleep 0.05"
    max_parallel = 2
    """
)


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncGenerator[Embedded]:
    async with open_engine(tmp_path) as opened:
        yield opened


class Flaky:
    """Servers for one engine at fixed addresses, which can be stopped and restarted."""

    def __init__(self, engine: Embedded, nursery: trio.Nursery, directory: Path) -> None:
        self._engine, self._nursery = engine, nursery
        self.addresses = [f"unix:{directory}/m{number}" for number in range(2)]
        self._scopes: dict[str, trio.CancelScope] = {}
        self._in_use = {address: trio.Lock() for address in self.addresses}  # until a stopped server has closed

    async def up(self, number: int) -> None:
        self._scopes[self.addresses[number]] = await self._nursery.start(self._serve, self.addresses[number])

    def down(self, number: int) -> None:
        self._scopes.pop(self.addresses[number]).cancel()

    async def _serve(self, address: str, *, task_status: Any) -> None:  # noqa: ASYNC114 - started by no context manager
        with trio.CancelScope() as scope:
            async with self._in_use[address], open_services(self._engine, listen=address):
                task_status.started(scope)
                await trio.sleep_forever()


@asynccontextmanager
async def flaky_members(engine: Embedded, directory: Path) -> AsyncGenerator[Flaky]:
    async with trio.open_nursery() as nursery:
        members = Flaky(engine, nursery, directory)
        await members.up(0)
        yield members
        nursery.cancel_scope.cancel()


async def test_a_watch_fails_over(engine: Embedded, tmp_path: Path) -> None:
    async with (
        flaky_members(engine, tmp_path) as members,
        Client(*members.addresses, patience_seconds=20) as client,
    ):
        run_id = await client.start(MANY)
        seen = []
        serving, changes = 0, 0
        with trio.fail_after(60):
            async for event in client.watch(run_id):
                seen.append(event)
                if len(seen) % 12 == 0 and changes < 4:
                    changes += 1
                    members.down(serving)
                    serving = 1 - serving
                    await members.up(serving)
        assert changes >= 3
        assert seen == list(engine.events(run_id))


async def test_a_call_that_fails_interrupts_no_other(engine: Embedded, tmp_path: Path) -> None:
    """For example, a timeout must not abort a backup on the same connection."""
    moved_on = trio.Event()
    whats: list[str] = []

    async def watch(channel: Channel, number: int) -> None:
        assert number == 0, "interrupted, and begun again"
        request = pb.WatchRequest(run_id=run_id)
        async with channel.stream("Workflows", "Watch", request) as events:
            async for event in events:
                whats.append(event.what)
                started.set()
                await moved_on.wait()

    async def fail_once(channel: Channel, number: int) -> None:
        if number == 0:
            raise Unreachable("no answer in 10 s", address=channel.address)

    async with flaky_members(engine, tmp_path) as members, Client(members.addresses[0]) as client:
        run_id, started, link = await client.start(MANY), trio.Event(), client._call.link
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.retry, watch)
            await started.wait()
            await link.retry(fail_once)
            moved_on.set()
        assert len(whats) > 20


async def test_a_watch_survives_a_full_outage(engine: Embedded, tmp_path: Path) -> None:
    async with (
        flaky_members(engine, tmp_path) as members,
        Client(members.addresses[0], patience_seconds=20) as client,
    ):
        run_id = await client.start(MANY)
        seen = []
        with trio.fail_after(60):
            async for event in client.watch(run_id):
                seen.append(event)
                if len(seen) == 5:
                    members.down(0)
                    await pause(0.3)
                    await members.up(0)
        assert seen == list(engine.events(run_id))


async def test_a_wait_outlives_a_member(engine: Embedded, tmp_path: Path) -> None:
    async with (
        flaky_members(engine, tmp_path) as members,
        Client(*members.addresses, patience_seconds=20) as client,
    ):
        run_id = await client.start(GATED, base=tmp_path)
        async with trio.open_nursery() as nursery:

            async def change() -> None:
                await until(lambda: engine.run_view(run_id).steps[0].status == "running")
                await trio.testing.wait_all_tasks_blocked()
                members.down(0)
                await members.up(1)
                (tmp_path / "go").touch()

            nursery.start_soon(change)
            with trio.fail_after(60):
                assert (await client.wait(run_id)).status == "succeeded"


async def test_retries_time_out(engine: Embedded, tmp_path: Path) -> None:
    async with (
        flaky_members(engine, tmp_path) as members,
        Client(*members.addresses, patience_seconds=0.5) as client,
    ):
        run_id = await client.start(GATED, base=tmp_path)
        events = client.watch(run_id)
        await anext(events)
        members.down(0)
        with trio.fail_after(60), pytest.raises(Unreachable) as caught:
            _ = [event async for event in events]
        assert caught.value.exit_code == 6
        with pytest.raises(Unreachable):
            await client.get(run_id)


async def test_many_starts_outlive_members_and_apply_once(engine: Embedded, tmp_path: Path) -> None:
    async with (
        flaky_members(engine, tmp_path) as members,
        Client(*members.addresses, patience_seconds=20) as client,
    ):
        results = []
        serving = 0
        with trio.fail_after(60):
            async for started in client.start_many(Start(TINY, run_id=f"r{number}") for number in range(600)):
                results.append(started)
                if len(results) in (1, 200, 450):
                    members.down(serving)
                    serving = 1 - serving
                    await members.up(serving)
        assert [result.error for result in results if result.error is not None] == []
        assert sorted(result.run_id for result in results) == sorted(f"r{number}" for number in range(600))
        assert len(engine.runs()) == 600


def losing(method: str, times: int, *, before: bool, error: Callable[[], Exception]) -> Any:
    """Wrap a handler so that `times` calls of `method` fail, either before or after they take effect."""
    left = [times]

    def wrap(name: str, handler: Any) -> Any:
        async def lossy(request: Any, caller: Any) -> Any:
            lose = left[0] > 0
            left[0] -= lose
            if lose and before:
                raise error()
            reply = await handler(request, caller)
            if lose:
                raise error()
            return reply

        return lossy if name == method else handler

    return wrap


def lost() -> Exception:
    return Unreachable("the answer is lost", address="x")


@pytest.mark.parametrize("before", [True, False])
@pytest.mark.parametrize("times", [1, 3])
async def test_a_start_with_a_lost_response_applies_once(engine: Embedded, before: bool, times: int) -> None:
    wrap = losing("Start", times, before=before, error=lost)
    async with open_services(engine, wrap=wrap) as address, Client(address, patience_seconds=20) as client:
        run_id = await client.start(TINY)
        assert [run.run_id for run in await client.list()] == [run_id]


@pytest.mark.parametrize("before", [True, False])
@pytest.mark.parametrize("times", [1, 3])
async def test_a_retry_with_a_lost_response_applies_once(engine: Embedded, before: bool, times: int) -> None:
    wrap = losing("Act", times, before=before, error=lost)
    async with open_services(engine, wrap=wrap) as address, Client(address, patience_seconds=20) as client:
        run_id = await client.start(BAD)
        await client.wait(run_id)
        await client.retry(run_id)
        assert (await client.wait(run_id)).generation == 2


class Members:
    """A membership of `a` and `b`."""

    def __init__(self) -> None:
        self.ids = ["a", "b"]

    async def members(self, *, stale: bool = False) -> tuple[MemberView, ...]:
        return tuple(MemberView(id, 1, "voter", "h:1", live=True) for id in self.ids)

    async def remove_member(self, member: str) -> ChangeResult:
        if member not in self.ids:
            raise UsageError(f"there is no member {member}")
        self.ids.remove(member)
        return ChangeResult()


async def test_a_member_can_remove_itself(engine: Embedded) -> None:
    """The member exits before it responds, and the next one no longer knows it."""
    wrap = losing("RemoveMember", 1, before=False, error=lost)
    async with (
        open_services(engine, wrap=wrap, membership=Members()) as address,
        Client(address, patience_seconds=20) as client,
    ):
        assert await client.remove_member("a") == ChangeResult()
        with pytest.raises(UsageError, match="there is no member a"):
            await client.remove_member("a")


@pytest.mark.parametrize("before", [True, False])
async def test_a_cancel_with_a_lost_response_succeeds(engine: Embedded, tmp_path: Path, before: bool) -> None:
    wrap = losing("Act", 2, before=before, error=lost)
    async with open_services(engine, wrap=wrap) as address, Client(address, patience_seconds=20) as client:
        run_id = await client.start(GATED, base=tmp_path)
        await client.cancel(run_id)
        assert (await client.wait(run_id)).status == "cancelled"
        with pytest.raises(RunConflict):  # a first attempt still reports the conflict
            await client.cancel(run_id)


@pytest.mark.parametrize("before", [True, False])
async def test_a_resume_with_a_lost_response_succeeds(tmp_path: Path, before: bool) -> None:
    wrap = losing("Act", 2, before=before, error=lost)
    async with open_engine(tmp_path) as engine:
        await engine.start_run(Start(GATED, {}, base=tmp_path, run_id="held"))
    (tmp_path / "go").touch()
    async with (
        open_engine(tmp_path) as engine,
        open_services(engine, wrap=wrap) as address,
        Client(address, patience_seconds=20) as client,
    ):
        assert (await client.summary("held")).paused == "interrupted"
        await client.resume("held")
        assert (await client.wait("held")).status == "succeeded"


@pytest.mark.parametrize(
    "error",
    [
        lambda: NoQuorum("no leader"),
        lambda: Rejected("not me", reason="not_leader", leader="b"),
        lambda: Rejected("stopping", reason="stopping"),
        lambda: Rejected("busy", reason="overloaded"),
    ],
    ids=["no_quorum", "not_leader", "stopping", "overloaded"],
)
async def test_transient_rejections_are_retried(engine: Embedded, error: Callable[[], Exception]) -> None:
    wrap = losing("Get", 3, before=True, error=error)
    async with open_services(engine, wrap=wrap) as address, Client(address, patience_seconds=20) as client:
        run_id = await client.start(TINY)
        assert (await client.get(run_id)).run_id == run_id


async def test_permanent_rejections_are_raised_immediately(engine: Embedded) -> None:
    wrap = losing("Get", 100, before=True, error=lambda: Rejected("too much", reason="too_large"))
    async with open_services(engine, wrap=wrap) as address, Client(address, patience_seconds=600) as client:
        run_id = await client.start(TINY)
        with trio.fail_after(60), pytest.raises(Rejected, match="too much"):
            await client.get(run_id)


async def test_a_lasting_loss_of_quorum_has_exit_code_6(engine: Embedded) -> None:
    wrap = losing("List", 100_000, before=True, error=lambda: NoQuorum("no leader"))
    async with open_services(engine, wrap=wrap) as address, Client(address, patience_seconds=0.3) as client:
        with trio.fail_after(60), pytest.raises(NoQuorum) as caught:
            await client.list()
    assert caught.value.exit_code == 6


async def test_a_response_outranks_connection_errors(engine: Embedded, tmp_path: Path) -> None:
    wrap = losing("List", 100_000, before=True, error=lambda: NoQuorum("no leader"))
    gone = f"unix:{tmp_path}/gone"
    async with open_services(engine, wrap=wrap) as address, Client(address, gone, patience_seconds=0.0) as client:
        with trio.fail_after(60), pytest.raises(NoQuorum, match="no leader"):
            await client.list()


async def test_a_broken_log_stream_resumes_without_duplicates(engine: Embedded, tmp_path: Path) -> None:
    plan = plan_of('graft = 1\nname = "log"\n[nodes.a]\nrun = "for i in $(seq 40); do echo $i; sleep 0.02; done"\n')
    breaks = [5, 12, 12, 30]  # total line counts at which the stream breaks

    def wrap(name: str, handler: Any) -> Any:
        async def breaking(request: Any, caller: Any) -> AsyncGenerator[Any]:
            most = breaks.pop(0) if breaks else 1000
            async with aclosing(handler(request, caller)) as lines:
                async for line in lines:
                    if not most:
                        raise Unreachable("the stream broke", address="x")
                    most -= 1
                    yield line  # noqa: ASYNC119 - closed by its caller

        return breaking if name == "Logs" else handler

    async with open_services(engine, wrap=wrap) as address, Client(address, patience_seconds=20) as client:
        run_id = await client.start(plan, base=tmp_path)
        with trio.fail_after(60):
            texts = [line.text async for line in client.logs(run_id, follow=True)]
    assert texts == [str(number) for number in range(1, 41)]
    assert not breaks


async def test_a_client_reconnects_with_its_renewed_certificate(tmp_path: Path) -> None:
    """The connection that was opened with the expired certificate must be replaced."""
    days = 0
    files = generate_dev_certificates(tmp_path, "demo", ["a"], days=1)
    security, mine = ServerSecurity(files.members["a"], "demo"), ClientSecurity(files.clients["viewer"], "demo")
    mine.contexts.check_seconds = 0
    async with (
        open_server(
            make_services(), listen=["127.0.0.1:0"], security=security, wall=lambda: time.time() + days * 86400
        ) as server,
        Client(*server.addresses, security=mine, patience_seconds=5) as client,
    ):
        await client.progress("r")
        generate_dev_certificates(tmp_path, "demo", ["a"], days=9)
        days = 3
        await client.progress("r")
