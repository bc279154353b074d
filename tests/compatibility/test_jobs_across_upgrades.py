"""External jobs whose interpreter has another release than the member that tracks them."""

import sys
from types import SimpleNamespace

import pytest
import trio

from graft import __version__
from graft.dispatch.jobs.runner import _outcome_of
from graft.engine.commands import FLOOR_VERSION, RULES, rules_for
from graft.executors.jobs.command import WRONG_VERSION
from graft.executors.tracking.records import Verdict
from graft.plan import ErrorRecord
from tests.compatibility.releases import PREVIOUS, UNSUPPORTED, VERSIONS
from tests.executors.jobs.test_job_transport import jobs  # noqa: F401
from tests.support.attempts import value


async def run_job(program, job):
    """Run a job's command with the code of a release."""
    prefix = program[: program.index(sys.executable)]
    return await trio.run_process([*prefix, *job.command], capture_stderr=True, check=False)


@pytest.mark.slow
async def test_the_previous_release_runs_jobs_until_the_upgrade_is_finalized(previous, jobs):  # noqa: F811
    job, assignment = await jobs.stage("echo done", {"rules": rules_for(FLOOR_VERSION), "may_hint": True})
    assert (await run_job(previous, job)).returncode == 0
    assert value(await jobs.collect(job, assignment)) == "done"

    if rules_for(FLOOR_VERSION) == RULES:
        return  # This tree has no later rules yet, so the release can run all of its jobs.
    job, _ = await jobs.stage("echo done", {"rules": RULES})
    process = await run_job(previous, job)
    assert process.returncode == WRONG_VERSION
    assert f"but found {VERSIONS[PREVIOUS]}" in process.stderr.decode()


@pytest.mark.slow
async def test_an_older_runner_is_refused(unsupported, jobs):  # noqa: F811
    job, _ = await jobs.stage("echo done", {"rules": rules_for(FLOOR_VERSION)})
    process = await run_job(unsupported, job)
    assert process.returncode == WRONG_VERSION
    assert f"this job needs Graft {__version__}, but found {VERSIONS[UNSUPPORTED]}" in process.stderr.decode()


@pytest.mark.parametrize(
    ("is_adopted", "started", "expected"),
    [
        (True, False, ("lost", "shortage")),
        (True, True, ("failed", "executor.failed")),
        (False, False, ("failed", "executor.failed")),
    ],
)
def test_a_job_that_was_queued_for_another_release_is_replaced(is_adopted, started, expected):
    task = SimpleNamespace(error=ErrorRecord, is_cancelled=False, handle=SimpleNamespace(key="o-1", executor="hpc"))
    verdict = Verdict("failed", error_type="executor.failed", exit_code=WRONG_VERSION, started=started)
    outcome = _outcome_of(task, verdict, is_adopted=is_adopted)
    assert (outcome.status, outcome.error.type) == expected
