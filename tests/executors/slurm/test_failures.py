"""Slurm's traps, against real daemons without accounting."""

import uuid

import pytest

from graft.executors.context import ExecutorContext
from graft.executors.interface import Job, JobRejected, Unavailable
from graft.executors.slurm import Settings
from graft.executors.slurm.executor import SlurmExecutor
from tests.support.processes import gone
from tests.support.waiting import until

pytestmark = pytest.mark.slow
TIMED_OUT = "echo 'Socket timed out on send/recv operation' >&2; exit 1"


@pytest.fixture
def connect(slurm, tmp_path):
    return lambda **keys: SlurmExecutor(
        Settings(directory=str(tmp_path / "a 'b' %j"), poll_interval=0.1, **keys), ExecutorContext("hpc", tmp_path)
    )


def job(script="sleep 900", **keys):
    return Job(f"me-{uuid.uuid4().hex}", "me", "run $(a)\n#SBATCH --hold", ("sh", "-c", script), **keys)


async def status_of(executor, job):
    return (await executor.watch("me", [job.key], 0)).get(job.key)


async def reach(executor, job, state, error_type=None):
    async def poll():
        status = await status_of(executor, job)
        return status and status.state == state and error_type in (None, status.error_type) and status

    await executor.submit(job)
    return await until(poll)


async def test_a_submission_that_timed_out_is_adopted(slurm, connect):
    first, before = job("exit 3"), slurm.calls("sbatch")
    with slurm.fault("sbatch", f'real "$@"; {TIMED_OUT}'), pytest.raises(Unavailable):
        await connect().submit(first)
    assert (await reach(connect(), first, "finished")).exit_code == 3
    assert slurm.calls("sbatch") == before + 1


@pytest.mark.parametrize("fault", [TIMED_OUT, "exec sleep 900"])
async def test_a_failed_status_request_is_not_a_failed_job(slurm, connect, fault):
    with slurm.fault("squeue", fault), pytest.raises(Unavailable):
        await status_of(connect(command_timeout=60 if fault == TIMED_OUT else 0.2), job())


async def test_an_empty_queue_neither_ends_nor_repeats_a_job(slurm, connect, tmp_path):
    script = f"cd {tmp_path}; echo ran >> count; until [ -e go ]; do sleep 0.05; done; exit 4"
    executor, held = connect(), job(script, options={"partition": "closed"})
    await executor.submit(held)
    with slurm.fault("squeue", "exit 0"):
        await executor.submit(held)
    ids = slurm.run("squeue", "--noheader", "--format=%i").split()
    assert len(ids) == 2
    for job_id in ids:
        slurm.run("scontrol", "update", f"job={job_id}", "partition=main")
    await until(lambda: slurm.run("squeue", "--noheader", "--format=%T") == "RUNNING")
    assert (
        await status_of(executor, held)
    ).state == "running"  # in another partition, and despite the duplicate's exit
    with slurm.fault("squeue", "exit 0"):  # as when Slurm has forgotten it
        assert await status_of(executor, held) is None
        (tmp_path / "go").touch()
        assert (await reach(executor, held, "finished")).exit_code == 4
    assert (tmp_path / "count").read_text() == "ran\n"


async def test_requests_reach_slurm_but_secrets_and_the_environment_do_not(slurm, connect, tmp_path, monkeypatch):
    monkeypatch.setenv("PRIVATE", "hunter2")
    monkeypatch.setenv("SQUEUE_PARTITION", "closed")
    request = job(
        f'echo "$TOKEN,$PRIVATE,$SET_UP" > {tmp_path}/seen; sleep 900',
        secrets={"TOKEN": "hunter2 '$x'"},
        resources={"cpu": 1500, "memory": 2**30, "gpu": 1},
        options={"account": "lab", "time": 90},
    )
    status = await reach(connect(setup=("export SET_UP=yes",), sbatch_options=("--requeue",)), request, "running")
    await until(lambda: (tmp_path / "seen").exists() and (tmp_path / "seen").read_text() == "hunter2 '$x',,yes\n")
    shown = slurm.run("scontrol", "show", "job", status.job_id)
    for field in ("Requeue=0", "CPUs/Task=2", "MinMemoryNode=1G", "gpu:1", "Account=lab", "TimeLimit=00:02:00"):
        assert field in shown
    stored = [file.read_bytes() for file in slurm.directory.glob("state/hash.*/job.*/*")]
    assert stored
    assert not any(b"hunter2" in content for content in stored)
    assert not list(tmp_path.rglob("secrets"))


async def test_jobs_that_cannot_start(slurm, connect):
    fatal = "echo 'fatal: Could not establish a configuration source' >&2; exit 1"
    with slurm.fault("sbatch", fatal), slurm.fault("squeue", fatal), pytest.raises(JobRejected, match="configuration"):
        await connect().submit(job())
    with pytest.raises(JobRejected, match="invalid partition"):
        await connect().submit(job(options={"partition": "nope"}))
    assert not await connect().reattach("me")
    status = await reach(connect(), job(resources={"cpu": 64_000}), "pending", "executor.unschedulable")
    assert status.reason == "PartitionConfig"
    status = await reach(connect(setup=("modul load python",)), job(), "finished")
    assert "modul: command not found" in status.reason


async def test_preemption_has_its_own_type(connect):
    executor, victim = connect(), job(resources={"cpu": 8000})
    await reach(executor, victim, "running")
    await executor.submit(job("true", options={"partition": "urgent"}))
    assert (await reach(executor, victim, "finished")).error_type == "executor.preempted"


async def test_states_without_an_exit_code(slurm, connect):
    """These are injected: they need cgroups, a limit of at least a minute, or a second machine."""
    executor, running = connect(), job()
    await reach(executor, running, "running")
    for state, expected in {
        "OUT_OF_MEMORY": ("finished", "executor.out_of_memory", None),
        "TIMEOUT": ("finished", "executor.time_limit", None),
        "NODE_FAIL": ("unknown", "executor.preempted", None),
        "COMPLETING": ("running", "", None),
    }.items():
        with slurm.fault("squeue", f'real "$@" | sed s/RUNNING/{state}/; exit'):
            status = await status_of(executor, running)
        assert (status.state, status.error_type, status.exit_code) == expected


async def test_only_the_queue_confirms_a_cancellation(slurm, connect, tmp_path):
    marker = uuid.uuid4().hex
    executor, running = connect(), job(f"(sleep 900 &); touch {tmp_path}/up; sleep 900", secrets={"MARKER": marker})
    await executor.submit(running)
    await until((tmp_path / "up").exists)
    with slurm.fault("scancel", "exit 0"):
        await executor.cancel("me", [running.key, "me-unknown"])
    assert (await status_of(executor, running)).state == "running"
    await executor.cancel("me", [running.key])
    await reach(executor, running, "finished")
    assert not await gone(marker)
