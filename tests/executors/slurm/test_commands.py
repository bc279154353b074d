"""Output formats and set-ups that the installed Slurm cannot produce, with scripts in place of its commands."""

import os

import pytest

from graft.errors import InvalidConfig
from graft.executors.context import ExecutorContext
from graft.executors.definitions import find_executor
from graft.executors.interface import Job, Unavailable
from graft.executors.slurm import Settings, open_executor

JOB = Job("me-1", "me", "", ("true",))
COMMAND = '#!/bin/sh\necho "${0##*/} $*" >> "${0%/*}/calls"; cat "$0.out"\n'


@pytest.fixture
def connect(tmp_path):
    def connect(squeue="", sbatch="7\n", variables=(), **settings):
        for name, output in {"squeue": squeue, "sbatch": sbatch, "scancel": ""}.items():
            (tmp_path / name).write_text(COMMAND)
            (tmp_path / name).chmod(0o700)
            (tmp_path / f"{name}.out").write_text(output)
        (tmp_path / "jobs" / JOB.owner / JOB.key).mkdir(parents=True)
        environ = {"PATH": f"{tmp_path}:{os.defpath}", **dict(variables)}
        context = ExecutorContext("hpc", tmp_path, base=tmp_path, environ=environ)
        return open_executor(Settings(directory="jobs", **settings), context)

    return connect


@pytest.mark.parametrize(
    ("row", "expected"),
    [
        ("FAILED|768|NonZeroExitCode", ("finished", "executor.failed", 3)),  # up to 22.05
        ("FAILED|9|JobLaunchFailure", ("finished", "executor.failed", -9)),
        ("FAILED|3:0|NonZeroExitCode", ("finished", "executor.failed", 3)),  # since 23.02
        ("TIMEOUT|0:15|TimeLimit", ("finished", "executor.time_limit", -15)),
        ("COMPLETED|0:0|None", ("finished", "", 0)),
        ("RUNNING|0:0|None", ("running", "", None)),
        ("PENDING||Priority", ("pending", "", None)),
        ("CANCELLED||None", ("finished", "executor.failed", None)),
        ("CANCELLED|-2|None", ("finished", "executor.failed", None)),
        ("PENDING   |0:0  |PartitionConfig  ", ("pending", "executor.unschedulable", None)),
    ],
)
async def test_every_form_of_the_exit_code_is_read(connect, row, expected):
    async with connect(f"CLUSTER: x\nmy|odd\njob|6_1|RUNNING|0:0|None\nme-1|7|{row}\n") as executor:
        status = (await executor.watch("me", [JOB.key], 0))[JOB.key]
    assert (status.job_id, status.state, status.error_type, status.exit_code) == ("7", *expected)


@pytest.mark.parametrize("output", ["other|6|RUNNING|0|None\nme-1|7|RUNNING|SUCCESS(0)|None", "me-1 7 R", "<html>"])
async def test_an_unreadable_queue_is_not_an_empty_one(connect, tmp_path, output):
    async with connect(output) as executor:
        for method, *arguments in [
            (executor.watch, "me", [JOB.key], 0),
            (executor.submit, JOB),
            (executor.cancel, "me", [JOB.key]),
            (executor.reattach, "me"),
        ]:
            with pytest.raises(Unavailable, match="cannot parse the output of squeue"):
                await method(*arguments)
    assert "sbatch" not in (tmp_path / "calls").read_text()


async def test_a_submission_needs_a_job_id(connect):
    async with connect(sbatch="Usage: sbatch [OPTIONS]") as executor:
        with pytest.raises(Unavailable, match="cannot parse the output of sbatch: 'Usage"):
            await executor.submit(JOB)


@pytest.mark.parametrize(
    ("setting", "variable", "expected"), [("x", "y", ["x"]), ("", "y", ["y"]), ("", "x,y", []), ("", "all", [])]
)
async def test_all_commands_address_the_same_cluster(connect, tmp_path, caplog, setting, variable, expected):
    queue = "me-2|8|PENDING|0:0|None"
    async with connect(queue, "7;x\n", {"SLURM_CLUSTERS": variable}, cluster=setting) as executor:
        await executor.submit(JOB)
        await executor.cancel("me", ["me-2"])
    calls = [line.split() for line in (tmp_path / "calls").read_text().splitlines()]
    assert {call[0] for call in calls} == {"sbatch", "squeue", "scancel"}
    for call in calls:
        assert [word.removeprefix("--clusters=") for word in call if word.startswith("--clusters")] == expected
    assert ("set `cluster`" in caplog.text) == (not expected)


@pytest.mark.parametrize(
    "options",
    [["--clusters=x"], ["--cluster", "x", "--qos=high"], ["-Mx"], ["-HM", "x"], ["-My", "-Mx"]],
    ids=" ".join,
)
async def test_a_cluster_in_sbatch_options_applies_to_all_commands(connect, tmp_path, options):
    find_executor("slurm", project=None, member={"slurm": {"sbatch_options": options}})
    queue = "me-2|8|PENDING|0:0|None"
    async with connect(queue, "7;x\n", {"SLURM_CLUSTERS": "z"}, sbatch_options=tuple(options)) as executor:
        await executor.submit(JOB)
        await executor.cancel("me", ["me-2"])
    calls = {tuple(line.split()[:2]) for line in (tmp_path / "calls").read_text().splitlines()}
    assert calls == {(program, "--clusters=x") for program in ("sbatch", "squeue", "scancel")}


@pytest.mark.parametrize(
    "settings",
    [{"sbatch_options": [option]} for option in ("--clusters=x,y", "--cluster", "-Mall", "-HM", "--clusters x")]
    + [{"cluster": "x,y"}, {"cluster": "all"}],
)
def test_anything_but_one_cluster_is_refused(settings):
    find_executor("slurm", project=None, member={"slurm": {"sbatch_options": ["--cluster-constraint=a", "-JMy"]}})
    with pytest.raises(InvalidConfig, match=r"`cluster`|one cluster"):
        find_executor("slurm", project=None, member={"slurm": settings})
