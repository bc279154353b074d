"""External jobs whose interpreter has another release than the member that tracks them."""

import os
from types import SimpleNamespace

import pytest
import trio

from graft.dispatch.jobs.runner import _outcome_of
from graft.executors.jobs.command import WRONG_VERSION
from graft.executors.tracking.records import Verdict
from graft.plan import ErrorRecord
from tests.compatibility.releases import PREVIOUS, check_out
from tests.executors.jobs.test_job_transport import jobs  # noqa: F401
from tests.support.attempts import value


@pytest.mark.slow
async def test_the_previous_release_runs_jobs_until_the_upgrade_is_finalized(jobs, tmp_path):  # noqa: F811
    check_out(PREVIOUS, release := tmp_path / "release")
    variables = os.environ | {"PYTHONPATH": f"{release}:{release / 'dsl'}"}

    job, assignment = await jobs.stage("echo done", {"may_hint": False})
    await trio.run_process(job.command, env=variables)
    assert value(await jobs.collect(job, assignment)) == "done"

    job, _ = await jobs.stage("echo done", {"may_hint": True})
    process = await trio.run_process(job.command, env=variables, capture_stderr=True, check=False)
    assert (process.returncode, b"but found 0.2.0" in process.stderr) == (WRONG_VERSION, True)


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
