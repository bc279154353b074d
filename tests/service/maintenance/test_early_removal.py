"""Early removal of task runs by the default retention, and the pacing of expiry."""

import random
from contextlib import asynccontextmanager
from functools import partial
from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio
from attrs import evolve
from msgspec.structs import replace

import graft
from graft.api.deployed_flows import deployed_start
from graft.client.start_requests import generate_run_id
from graft.client.starts import StartRequests
from graft.engine.commands import RemoveRuns
from graft.errors import NoRoom, UnknownRun, UsageError
from graft.plan.deployment import RunRetention
from graft.service.maintenance import early_removal, retention
from graft.service.maintenance.early_removal import MIN_AGE_VARIABLE, EarlyRemoval
from graft.service.maintenance.removal_pacer import RemovalPacer
from graft.service.maintenance.retention import Pruner
from graft.service.metrics import collect_metrics
from graft.use_cases.operations.runs import find_run
from tests.apps.attached import finished, open_standalone, open_workers
from tests.member.cluster.members import open_cluster
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

HOUR_MS = 3_600_000

app = graft.App("mail")


@app.task
def send(fails: bool = False) -> None:
    assert not fails


@app.task(retention={"age": "7d"})
def bill() -> None: ...


@app.task(retention={})
def archive() -> None: ...


@app.flow
async def campaign(ending: str = "succeed") -> None:
    await send.aenqueue()
    await send.using(id=f"child-{ending}").aenqueue()
    if ending == "wait":
        await graft.signal("go")
    assert ending != "fail"


class Store:
    """A member in whose store each run takes a hundredth of the quota, on top of `other_percent`."""

    def __init__(self, member, monkeypatch):
        self.client = member.client
        self.host = member.engine.host
        self.other_percent = 0
        self.skipped_ms = 0
        time = self.host.orchestrator.time
        clock = time.clock
        monkeypatch.setattr(time, "clock", lambda: clock() + self.skipped_ms)
        for observer in self.host.observers:
            if isinstance(observer, Pruner):
                observer.is_enabled = False  # Only the test prunes.
        self.pruner = Pruner(self.host)
        self.removal = EarlyRemoval(self.host, self, self.pruner)

    def fraction(self):
        return (self.other_percent + len(self.ids())) / 100

    def ids(self):
        return {head.id for head in self.host.view.heads()}

    async def run(self, name="send", params=None, **options):
        run_id = await self.client.start_flow(name, params, **options)
        await until(lambda: finished(self.client, run_id))
        return run_id

    async def wait_idle(self, unfinished=0):
        await until(lambda: len(self.host.view.live_runs()) == unfinished)

    async def free_space(self, percent, hours=2):
        """Return the runs that are removed from a store that is this full, some hours later."""
        before = self.ids()
        self.other_percent = percent - len(before)
        self.skipped_ms = hours * HOUR_MS
        await self.removal.free_space()
        return before - self.ids()


@asynccontextmanager
async def open_store(tmp_path, monkeypatch):
    monkeypatch.setattr(early_removal, "BLOCK_SIZE", 2)
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        yield Store(member, monkeypatch)


async def test_the_oldest_runs_go_from_85_percent_down_to_75(tmp_path, monkeypatch):
    async with open_store(tmp_path, monkeypatch) as store:
        runs = [await store.run() for _ in range(15)]
        assert not await store.free_space(84)
        assert not await store.free_space(89, hours=0.9)
        assert not (await store.client.status()).warnings
        assert not await store.free_space(75)
        assert not await store.free_space(84)

        logged = []
        monkeypatch.setattr(store.pruner, "space_changed", lambda text, is_short: logged.append(text))
        assert await store.free_space(85) == set(runs[:11])  # The first block has one run, and the others two.
        assert not await store.free_space(84)
        (warning,) = (await store.client.status()).warnings
        assert warning.startswith("the default retention keeps successful task runs for 2h 0")
        assert [text[:50] for text in logged] == [warning[:50]]
        store.skipped_ms = 7 * 24 * HOUR_MS
        assert not (await store.client.status()).warnings


async def test_an_unknown_run_is_blamed_on_early_removal_once_that_has_happened(tmp_path, monkeypatch):
    async with open_store(tmp_path, monkeypatch) as store:
        client = store.client

        async def hints(run_id):
            found = []
            lookups = client.get, client.summary, client.resolve_alias, client.cancel, partial(find_run, client)
            for look_up in (*lookups, lambda run_id: client.signal(run_id, "go"), client.wait):
                with pytest.raises(UnknownRun) as caught:
                    await look_up(run_id)
                found.append(caught.value.hint)
            return found

        removed = await store.run()
        kept = await store.run("bill")
        assert not any("early" in hint for hint in await hints("missing"))
        assert await store.free_space(87) == {removed}
        assert all("removed early" in hint and "`retention`" in hint for hint in await hints(removed))
        assert (await client.summary(kept)).status == "succeeded"
        assert (await find_run(client, kept[:-1])).run_id == kept


async def test_runs_go_in_the_order_in_which_they_finished(tmp_path, monkeypatch):
    monkeypatch.setattr(early_removal, "AGE_TOLERANCE", 0)
    async with open_store(tmp_path, monkeypatch) as store:
        delays = random.Random(1).sample(range(0, 700, 50), 14)
        for delay in delays:
            await store.client.start_flow("send", delay=f"{delay}ms")
        await store.wait_idle()
        ends = {head.id: head.ended_wall for head in store.host.view.heads()}
        removed = await store.free_space(85)
        assert len(removed) >= 10
        assert max(ends[run_id] for run_id in removed) <= min((ends[run_id] for run_id in store.ids()), default=2**63)


async def test_only_successful_tasks_with_a_generated_id_and_no_policy_go(tmp_path, monkeypatch):
    request = StartRequests.request

    def old_request(self, start):
        message = request(self, start)
        message.ClearField("is_id_generated")
        return message

    async with open_store(tmp_path, monkeypatch) as store:
        await store.run(run_id=generate_run_id("send"))
        await store.run(params={"fails": True})
        await store.run("bill")
        await store.run("archive")
        await store.client.start_flow("send", delay="30d")
        with monkeypatch.context() as patch:
            patch.setattr(StartRequests, "request", old_request)
            await store.run()
        expected = {await store.run(), await store.run(alias="latest")}

        store.pruner.default = RunRetention(age_ms=24 * HOUR_MS)
        assert not await store.free_space(99)
        store.pruner.default = RunRetention()
        assert await store.free_space(99) == expected

        # The engine checks again, since a policy may arrive while the command is on its way.
        spared = tuple((head.no, head.generation) for head in store.host.view.heads())
        assert not (await store.host.propose(RemoveRuns(spared, is_early=True, **store.host.stamp()))).result


async def test_a_task_stays_while_the_flow_that_started_it_may_need_it(tmp_path, monkeypatch):
    async with open_store(tmp_path, monkeypatch) as store:
        for ending in ("succeed", "fail", "wait"):
            await store.client.start_flow("campaign", {"ending": ending}, run_id=ending)
        await until(lambda: len(store.ids()) == 9)
        await store.wait_idle(unfinished=1)
        generated = {run.starter: run.id for run in store.host.view.runs(prefix="send-")}
        assert await store.free_space(99) == {generated["succeed"]}
        await store.client.signal("wait", "go")
        await store.wait_idle()
        assert await store.free_space(99, hours=4) == {generated["wait"]}


async def test_a_row_of_an_outbox_is_not_repeated_after_its_run_was_removed(tmp_path, monkeypatch):
    async with open_store(tmp_path, monkeypatch) as store:
        start = evolve(await deployed_start(store.client, "send", {}, "send-1"), token="row", is_id_generated=True)
        await store.client.start_run(start)
        await store.wait_idle()
        assert await store.free_space(99) == {"send-1"}
        await store.client.start_run(start)
        assert not store.ids()


async def test_spared_runs_are_not_read_over_and_over(tmp_path, monkeypatch):
    async with open_store(tmp_path, monkeypatch) as store:
        for number in range(5):
            await store.run(run_id=f"chosen-{number}")
        for _ in range(4):
            await store.run("bill")
        assert not await store.free_space(99)
        reads = []
        read_run = store.host.view.run
        monkeypatch.setattr(store.host.view, "run", lambda number: reads.append(number) or read_run(number))
        assert not await store.free_space(99, hours=2.9)
        assert not reads
        assert not await store.free_space(99, hours=4)
        assert reads == [6, 7, 8, 9]


@pytest.mark.slow
async def test_the_leader_acts_on_the_fullest_store_of_a_majority(tmp_path, monkeypatch):
    async with open_cluster(tmp_path, "abc") as cluster:
        leader = await cluster.leader()
        first, second = (node.member.fill for node in cluster.running if node is not leader)
        monkeypatch.setattr(first, "_own_fraction", lambda: 0.88)
        await until(lambda: leader.member.fill._reports)
        assert leader.member.fill.fraction() < 0.75
        monkeypatch.setattr(second, "_own_fraction", lambda: 0.86)
        await until(lambda: leader.member.fill.fraction() == 0.86)
        monkeypatch.setattr(second, "_own_fraction", lambda: 0.5)
        await until(lambda: leader.member.fill.fraction() <= 0.5)


def set_usage(monkeypatch, space, percent, free_mib=1000):
    usage = replace(space.usage(), used_bytes=percent << 20, quota_bytes=100 << 20, free_bytes=free_mib << 20)
    monkeypatch.setattr(space._values, "usage", lambda: replace(usage, log_bytes=0))


@pytest.mark.parametrize(("percent", "free_mib"), [(86, 0), (91, 10)])
async def test_a_member_with_a_full_disk_does_not_stop_early_removal(tmp_path, monkeypatch, percent, free_mib):
    async with open_cluster(tmp_path, "abc") as cluster:
        leader = await cluster.leader()
        healthy, full = (node.member.space for node in cluster.running if node is not leader)
        set_usage(monkeypatch, full, 50, free_mib)
        set_usage(monkeypatch, healthy, percent)
        await until(lambda: len(leader.member.space._reports) == 2 and leader.member.fill._reports)
        assert leader.member.fill.fraction() == percent / 100


async def test_the_cycle_of_early_removal_causes_no_warning(tmp_path, monkeypatch):
    async with open_store(tmp_path, monkeypatch) as store:
        space = store.host.admission_check.__self__
        logged = []
        monkeypatch.setattr(store.pruner, "space_changed", lambda text, is_short: is_short and logged.append(text))

        async def warnings(percent, free_mib=1000):
            """Return whether `graft status` and the workers of apps warn."""
            set_usage(monkeypatch, space, percent, free_mib)
            await space._polled.wait()
            return bool(space.warnings()), bool(space.warning_for_apps())

        await store.run()
        assert await store.free_space(85)
        assert await warnings(86) == (False, False)
        assert not logged
        assert collect_metrics(store.host).summarize()["graft_store_removes_early"] == 1
        assert await warnings(88) == (True, True)
        assert logged
        assert await warnings(82, free_mib=60) == (True, True)
        store.skipped_ms = 8 * 24 * HOUR_MS  # Nothing has been removed early for a week.
        assert await warnings(80) == (True, True)


async def test_rejected_starts_are_counted(tmp_path, monkeypatch):
    async with open_store(tmp_path, monkeypatch) as store:
        await store.run()
        assert collect_metrics(store.host).summarize()["graft_starts_rejected_total"] == 0
        space = store.host.admission_check.__self__
        set_usage(monkeypatch, space, 90)
        await until(space.warnings)
        with pytest.raises(NoRoom):
            await store.run()
        assert collect_metrics(store.host).summarize()["graft_starts_rejected_total"] == 1


def test_the_age_for_tests_must_be_a_duration(monkeypatch):
    monkeypatch.setenv(MIN_AGE_VARIABLE, "soon")
    with pytest.raises(UsageError, match="not a duration"):
        EarlyRemoval(None, None, None)


# Pacing


async def test_expiry_waits_for_each_batch_to_be_swept_and_then_rests(tmp_path, monkeypatch):
    monkeypatch.setattr(retention, "REMOVAL_BATCH_SIZE", 2)
    async with open_store(tmp_path, monkeypatch) as store:
        for _ in range(8):
            await store.run()
        propose = store.host.propose
        batches = []

        async def record(command):
            started_at = trio.current_time()
            unswept = len(store.host.engine.state.removed)
            applied = await propose(command)
            if isinstance(command, RemoveRuns):
                batches.append(SimpleNamespace(start=started_at, end=trio.current_time(), unswept=unswept))
            return applied

        monkeypatch.setattr(store.host, "propose", record)
        store.skipped_ms = 8 * 24 * HOUR_MS
        await store.pruner.prune()
        assert [batch.unswept for batch in batches] == [0] * 4
        for batch, following in pairwise(batches):
            assert following.start - batch.end >= min(1, 3 * (batch.end - batch.start))


async def test_a_policy_that_arrives_during_a_rest_applies_to_the_next_batch(tmp_path, monkeypatch):
    async with open_store(tmp_path, monkeypatch) as store:
        run_id = await store.run()

        async def keep_all():
            monkeypatch.setattr(store.pruner, "_policies", lambda: {"send": RunRetention(keep=100)})

        monkeypatch.setattr(store.pruner._pacer, "wait_rested", keep_all)
        store.skipped_ms = 8 * 24 * HOUR_MS
        await store.pruner.prune()
        assert store.ids() == {run_id}


@pytest.mark.parametrize(("starts", "rest_seconds"), [(0, 0.3), (99, 0.3), (100, 0)])
async def test_removals_may_be_twice_as_fast_as_starts(autojump_clock, starts, rest_seconds):
    state = SimpleNamespace(meta=SimpleNamespace(next_run=1), removed=set())
    pacer = RemovalPacer(SimpleNamespace(engine=SimpleNamespace(state=state)))
    await pacer.wait_rested()
    autojump_clock.jump(0.1)
    state.meta.next_run += starts
    await pacer.finish_batch(range(200))
    await pacer.wait_rested()
    assert trio.current_time() == pytest.approx(0.1 + rest_seconds)
