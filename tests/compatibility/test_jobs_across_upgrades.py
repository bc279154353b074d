"""External jobs whose interpreter has another release than the member that tracks them."""

import sys
from types import SimpleNamespace

import pytest
import trio

from graft.dispatch.jobs.runner import _outcome_of
from graft.engine.commands import RULES, rules_for
from graft.executors.jobs.command import WRONG_VERSION
from graft.executors.tracking.records import Verdict
from graft.plan import ErrorRecord
from tests.compatibility.releases import (
    CLUSTER_VERSIONS,
    PREVIOUS,
    V0_2_0,
    VERSIONS,
    releases_since,
)
from tests.executors.jobs.test_job_transport import jobs  # noqa: F401
from tests.support.attempts import value
from tests.support.matrices import release_except


@pytest.mark.slow
@pytest.mark.parametrize("release", release_except(releases_since(V0_2_0), in_ci=[0]))
async def test_a_release_runs_jobs_until_the_upgrade_is_finalized(release, program_of, jobs):  # noqa: F811
    number = VERSIONS[release]
    version = CLUSTER_VERSIONS[release]
    program = program_of(release)
    prefix = program[: program.index(sys.executable)]

    job, assignment = await jobs.stage("echo done", {"rules": rules_for(version), "may_hint": version >= 12})
    await trio.run_process([*prefix, *job.command])
    assert value(await jobs.collect(job, assignment)) == "done"

    if release == PREVIOUS and rules_for(version) == RULES:
        return  # This tree has no later rules yet, so the release can run all of its jobs.
    job, _ = await jobs.stage("echo done", {"rules": rules_for(version + 1)})
    process = await trio.run_process([*prefix, *job.command], capture_stderr=True, check=False)
    assert (process.returncode, f"but found {number}" in process.stderr.decode()) == (WRONG_VERSION, True)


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
