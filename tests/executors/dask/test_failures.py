"""The ways in which Dask loses, repeats or holds back work, on a real scheduler with workers."""

import signal
import sys

import pytest
from attrs import evolve

from graft.executors.context import ExecutorContext
from graft.executors.dask import Settings, open_executor
from graft.executors.interface import JobRejected, Unavailable
from graft.plan.error_types import JOB_REJECTED, OUT_OF_MEMORY, PREEMPTED, UNSCHEDULABLE
from graft.platform.processes import start_time
from graft.testing.executor_contract import HOLD, Harness
from tests.executors.dask.servers import dask_cluster, kill
from tests.support.waiting import never, until

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path):
    with dask_cluster(tmp_path) as cluster:
        yield cluster


@pytest.fixture
def harness(cluster, tmp_path):
    (tmp_path / "hold").touch()
    context = ExecutorContext("dask", tmp_path)
    return Harness(lambda: open_executor(Settings(cluster.address), context), tmp_path, "owner", 60)


async def reach(state, harness, executor, job):
    await harness.call(executor.submit, job)
    return await harness.wait_state(executor, job, state)


async def start(harness, executor, name, **changes):
    """Start a job that keeps running, and return it with its PID."""
    job = evolve(harness.job(name, f"echo $$ >> {name}; touch {name}.started; {HOLD}"), **changes)
    await reach("running", harness, executor, job)
    await harness.wait_file(f"{name}.started")
    return job, int(harness.read(name))


@pytest.mark.release
async def test_the_jobs_of_a_lost_worker_die_and_are_not_rerun(cluster, harness):
    cluster.start_scheduler()
    worker = cluster.start_worker(threads=1)
    async with harness.connect() as executor:
        for number in (signal.SIGKILL, signal.SIGTERM):
            finished = harness.job(f"finished{number}", "echo finished >> runs")
            await reach("finished", harness, executor, finished)
            running, pid = await start(harness, executor, f"running{number}")
            queued = harness.job(f"queued{number}", "echo queued >> runs")
            await reach("pending", harness, executor, queued)
            lost, worker = worker, cluster.start_worker(threads=1)
            lost.send_signal(number)
            assert (await harness.wait_state(executor, running, "finished")).error_type == PREEMPTED
            await until(lambda pid=pid: not start_time(pid))
            for job in (queued, finished):
                assert (await reach("finished", harness, executor, job)).exit_code == 0
            assert harness.read(f"running{number}") == f"{pid}\n"
    assert harness.read("runs").split() == ["finished", "queued"] * 2


@pytest.mark.release
async def test_the_job_of_a_silent_worker_is_unknown(cluster, harness):
    cluster.start_scheduler()
    worker = cluster.start_worker()
    async with harness.connect() as executor:
        job, pid = await start(harness, executor, "a")
        worker.send_signal(signal.SIGSTOP)
        cluster.expire_workers()
        assert "stopped responding" in (await harness.wait_state(executor, job, "unknown")).reason
        await harness.call(executor.cancel, job.owner, [job.key])
        assert not await harness.call(executor.watch, job.owner, [job.key], 0)
        assert start_time(pid)
        worker.send_signal(signal.SIGCONT)
        await until(lambda: not start_time(pid))


@pytest.mark.release
async def test_resources_are_reserved_and_shortages_are_explained(cluster, harness):
    cluster.start_scheduler()
    async with harness.connect() as executor:
        early = evolve(harness.job("early", "true"), resources={"cpu": 500, "memory": 1 << 20, "gpu": 1})
        status = await reach("pending", harness, executor, early)
        assert (status.error_type, status.reason) == (UNSCHEDULABLE, "the Dask cluster has no workers")
        cluster.start_worker("--resources", "GPU=1", "--memory-limit", "400MiB")
        assert (await harness.wait_state(executor, early, "finished")).exit_code == 0

        shortages = (
            ("cpu", 3000, "--nthreads 3"),
            ("memory", 1 << 29, "512 MiB of memory"),
            ("gpu", 2, "the resource GPU=2"),
        )
        for name, amount, text in shortages:
            status = await reach("pending", harness, executor, evolve(harness.job(name, ""), resources={name: amount}))
            assert (status.error_type, status.reason) == (UNSCHEDULABLE, f"no Dask worker has {text}")

        wide, _ = await start(harness, executor, "wide", resources={"cpu": 2000})
        narrow = evolve(harness.job("narrow", "touch narrow"), resources={"cpu": 1000})
        assert not (await reach("pending", harness, executor, narrow)).error_type
        await never((harness.directory / "narrow").exists, 0.5)
        await harness.call(executor.cancel, wide.owner, [wide.key])
        await harness.wait_file("narrow")

        program = "import time; data = b'x' * (420 << 20); time.sleep(300)"
        greedy = harness.job("greedy", '"$1" -c "$2"; true', sys.executable, program)
        status = await reach("finished", harness, executor, greedy)
        assert status.error_type == OUT_OF_MEMORY
        assert "400 MiB" in status.reason


@pytest.mark.release
async def test_secrets_stay_out_of_the_debug_log_and_the_scheduler_state(cluster, harness):
    cluster.variables["DASK_LOGGING__DISTRIBUTED"] = "debug"
    cluster.start_scheduler()
    async with harness.connect() as executor:
        job = evolve(harness.job("a", 'echo "bad $TOKEN" >&2; exit 1'), secrets={"TOKEN": "hunter2"})
        await reach("pending", harness, executor, job)
        dump = cluster.dump()
        cluster.start_worker()
        assert (await harness.wait_state(executor, job, "finished")).reason == "bad ***"
    assert job.key in dump
    assert "Message from" in dump
    assert "hunter2" not in dump + cluster.log.read_text()


@pytest.mark.release
async def test_a_missing_scheduler_or_installation_is_reported(cluster, harness):
    cluster.start_scheduler(has_graft=False)
    job = harness.job("a", "true")
    async with harness.connect() as executor:
        with pytest.raises(JobRejected, match=r"scheduler tcp://.* cannot load Graft.*install"):
            await harness.call(executor.submit, job)
        kill(cluster.scheduler)
        with pytest.raises(Unavailable, match=r"cannot reach the Dask scheduler tcp://"):
            await executor.watch(job.owner, [job.key], 0)
        cluster.start_scheduler()
        worker = cluster.start_worker(has_graft=False)
        status = await reach("finished", harness, executor, job)
        assert status.error_type == JOB_REJECTED
        assert "install the same graft-flow on every worker" in status.reason
        assert worker.poll() is None
