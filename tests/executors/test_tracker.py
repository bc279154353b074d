"""The job tracker in single scenarios, on the simulated engine and in virtual time."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from graft.executors.interface import Job, JobRejected, JobStatus, Unavailable
from graft.executors.layout import outcome_name, request_name
from graft.executors.tracking.driver import open_tracker
from graft.executors.tracking.records import TrackerConfig
from tests.simulators.executors.conditions import Conditions
from tests.simulators.executors.engine import SimulatedExecutor, SimulatedJobStore
from tests.support.waiting import pause

pytestmark = pytest.mark.pure

KEY = "o-1"
HOUR = 3600


async def hang(*args):
    await trio.sleep_forever()


class Rig:
    def __init__(self, nursery):
        self.conditions, self.store, self.statuses = Conditions(0, {}), SimulatedJobStore(), []
        self.engine = SimulatedExecutor(nursery, self.conditions, self.store)
        self.call = partial(self.conditions.request, "store")

    @asynccontextmanager
    async def open(self, **config):
        config = TrackerConfig(**{"confirm_seconds": 100, "pending_seconds": 50, "keeps_claims": False, **config})
        with trio.fail_after(HOUR / 2):
            async with open_tracker(self.engine, self.store, "o", config, call=self.call) as self.tracker:
                yield self.tracker

    async def run(self, seconds=1, key=KEY, *, adopt=False):
        job = Job(key, "o", key, (), options={"seconds": seconds, "pending_seconds": HOUR})
        stage = partial(self.call, self.store.put, request_name("o", key), b"request")
        return await self.tracker.run(job, stage, adopt=adopt, on_status=self.statuses.append)

    async def start(self, seconds=HOUR, key=KEY):
        with trio.move_on_after(2):
            await self.run(seconds, key)

    async def assert_cleans_up(self):
        self.tracker.release(KEY)
        await self.tracker.drain()
        assert (self.store.objects, self.engine.listed, self.engine.alive) == ({}, {}, [])


@pytest.fixture
def rig(nursery):
    return Rig(nursery)


async def test_a_job_survives_its_tracker_and_is_adopted_without_a_submission(autojump_clock, rig):
    async with rig.open():
        await rig.start(60)
    async with rig.open():
        verdict = await rig.run(adopt=True)
        assert (verdict.outcome, verdict.job_id, rig.engine.requests["submit"]) == (KEY.encode(), "1", 1)
        await rig.assert_cleans_up()
    assert not rig.engine.requests["cancel"]


@pytest.mark.parametrize("many", [50, pytest.param(500, marks=pytest.mark.release)])
async def test_polls_back_off_and_do_not_depend_on_the_number_of_jobs(autojump_clock, nursery, many):
    counts = []
    for jobs in (10, many):
        rig = Rig(nursery)
        async with rig.open():
            async with trio.open_nursery() as starts:
                for number in range(jobs):
                    starts.start_soon(rig.start, HOUR, f"o-{number}")
            await pause(50)
            before = rig.engine.requests + rig.store.reads
            await pause(40)
            counts.append((rig.engine.requests + rig.store.reads - before).total())
    assert all(6 <= count <= 8 for count in counts)  # one poll of each every 10 s


async def test_a_short_job_does_not_wait_for_a_backed_off_poll(autojump_clock, rig):
    rig.engine.poll_seconds = 0.05
    async with rig.open():
        await rig.start(key="o-long")
        await pause(100)
        with trio.fail_after(0.3):
            assert (await rig.run(0.1)).kind == "outcome"


async def test_max_jobs_holds_jobs_back_without_a_time_limit(autojump_clock, rig):
    async with rig.open(max_jobs=1) as tracker:
        for key in ("o-first", "o-cancelled", KEY):
            await rig.start(200, key)
        assert "max_jobs (1)" in rig.statuses[-1].reason
        assert not (await tracker.cancel("o-cancelled")).started
        assert rig.engine.requests["submit"] == 1
        assert (await rig.run()).kind == "outcome"


@pytest.mark.parametrize(
    ("fault", "error_type", "reason"),
    [("unschedulable", "executor.unschedulable", "GPU"), ("rejection", "executor.rejected", "invalid account")],
)
async def test_a_job_that_cannot_start_fails_without_running(autojump_clock, rig, fault, error_type, reason):
    rig.conditions.rates[fault] = 1000
    async with rig.open():
        verdict = await rig.run()
        assert (verdict.kind, verdict.error_type, verdict.started) == ("failed", error_type, False)
        assert reason in verdict.reason
        await rig.assert_cleans_up()


@pytest.mark.parametrize(
    ("error", "error_type"), [(Unavailable("quota"), "executor.unschedulable"), (KeyError("quota"), "executor.failed")]
)
async def test_failing_submissions_back_off_and_are_explained(autojump_clock, rig, error, error_type):
    calls = []

    async def submit(job):
        calls.append(job)
        raise error

    rig.engine.submit = submit
    async with rig.open():
        verdict = await rig.run()
        assert (verdict.error_type, verdict.started) == (error_type, False)
        assert "quota" in verdict.reason
        assert len(calls) < 12
        await rig.assert_cleans_up()


@pytest.mark.parametrize("trouble", ["outage", "hang", "forgotten", "duplicate"])
@pytest.mark.parametrize("subject", ["outcome", "cancellation"])
async def test_an_unconfirmed_job_is_uncertain_and_is_not_resubmitted(autojump_clock, rig, trouble, subject):
    async with rig.open() as tracker:
        await rig.start()
        if trouble == "outage":
            rig.conditions.down_until["engine"] = HOUR
        elif trouble == "hang":
            rig.engine.watch = hang
        elif trouble == "duplicate":
            rig.engine.start(rig.engine.listed[KEY].job)
        else:
            rig.engine.restart()
        await pause(1)
        verdict = await (rig.run() if subject == "outcome" else tracker.cancel(KEY))
        assert (verdict.kind, verdict.started, rig.engine.requests["submit"]) == ("uncertain", True, 1)
        assert f"{subject} was not confirmed" in verdict.reason
        assert trio.current_time() > 100


@pytest.mark.parametrize(
    ("later", "error_type"),
    [({}, "executor.preempted"), ({KEY: JobStatus("finished", exit_code=0)}, "")],
    ids=["forgotten", "finished"],
)
async def test_an_unconfirmed_job_names_the_loss_of_its_machine(autojump_clock, rig, later, error_type):
    async def watch(*_):
        await pause(1)
        return (
            {KEY: JobStatus("unknown", "1", "node failure", "executor.preempted")}
            if trio.current_time() < 50
            else later
        )

    async with rig.open():
        await rig.start()
        rig.engine.watch = watch
        verdict = await rig.run()
    assert (verdict.kind, verdict.error_type) == ("uncertain", error_type)
    assert ("node failure" in verdict.reason) == bool(error_type)


async def test_a_claim_in_a_store_that_lost_its_data_proves_nothing(autojump_clock, rig):
    async with rig.open() as tracker:
        await rig.start()
        rig.engine.restart()
        rig.store.objects.clear()
        assert (await tracker.cancel(KEY)).kind == "uncertain"


async def test_an_outcome_is_collected_although_it_is_late_and_the_engine_is_down(autojump_clock, rig):
    async with rig.open():
        await rig.start(5)
        rig.store.visible_at[outcome_name("o", KEY)] = 60
        rig.conditions.down_until["engine"] = HOUR
        assert (await rig.run()).kind == "outcome"
        assert rig.statuses[-1].state == "unknown"


async def test_cancellation_waits_for_the_process_to_stop(autojump_clock, rig):
    async with rig.open():
        await rig.start()
    async with rig.open() as tracker:
        verdict = await tracker.cancel(KEY)
        assert (verdict.kind, verdict.started, rig.engine.alive) == ("cancelled", True, [])
        await rig.assert_cleans_up()


async def test_winning_the_claim_confirms_a_cancellation_without_the_engine(autojump_clock, rig):
    rig.conditions.rates["unschedulable"] = 1000
    async with rig.open() as tracker:
        await rig.start()
        rig.conditions.down_until["engine"] = 500
        verdict = await tracker.cancel(KEY)
        assert (verdict.kind, verdict.started) == ("cancelled", False)
        await rig.assert_cleans_up()


@pytest.mark.parametrize(
    ("reported", "expected"),
    [("unschedulable", "preempted"), ("rejected", "failed"), ("image_pull", "failed"), ("time_limit", "time_limit")],
)
async def test_a_job_with_a_claim_has_started_whatever_the_engine_reports(autojump_clock, rig, reported, expected):
    async def watch(*_):
        await pause(1)
        return {KEY: JobStatus("finished", "1", "the Pod was rejected", f"executor.{reported}")}

    async with rig.open():
        await rig.start()
        rig.engine.watch = watch
        verdict = await rig.run()
    assert (verdict.kind, verdict.error_type, verdict.started) == ("failed", f"executor.{expected}", True)


async def test_a_store_is_probed_until_it_has_passed(autojump_clock, rig):
    async with rig.open() as tracker:
        rig.store.claim = lambda name, content: content
        for _ in range(2):
            with pytest.raises(JobRejected, match="ignores conditional writes"):
                await tracker.require_exclusive_claims(KEY)
        del rig.store.claim
        for key in (KEY, "o-2"):
            await tracker.require_exclusive_claims(key)
        await rig.run()
        await rig.assert_cleans_up()
