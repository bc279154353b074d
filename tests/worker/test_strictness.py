"""The strictness of a run reaches every process that evaluates the inputs of its steps."""

import pytest
from msgspec.structs import replace

from graft.expressions.dataflow import StepDataflow
from graft.plan.actions import RunAction
from tests.executors.jobs.test_job_transport import jobs  # noqa: F401
from tests.support.attempts import const, error, everywhere, value

PRINT_NULL = RunAction('echo "$ID"', env=const({"ID": None}))
each_strictness = pytest.mark.parametrize("strictness", ["strict", "lenient"])


def check(outcome, strictness):
    if strictness == "strict":
        assert "`null` is null" in error(outcome).title
    else:
        assert value(outcome) == "null"


@everywhere
@each_strictness
async def test_on_a_member_and_in_a_host(bench, strictness):
    assignment = replace(bench.assign(PRINT_NULL), dataflow=StepDataflow(strictness=strictness))
    check(await bench.start(assignment).wait(), strictness)


@pytest.mark.release
@pytest.mark.slow
@each_strictness
async def test_in_a_job(jobs, strictness):  # noqa: F811
    job, assignment = await jobs.stage(PRINT_NULL, {"dataflow": StepDataflow(strictness=strictness)})
    check(await jobs.finish(job, assignment), strictness)


@pytest.mark.slow
async def test_a_secret_that_only_the_member_knows_fails_a_job_whose_result_is_read(jobs):  # noqa: F811
    changes = {"hidden": frozenset({"postgres"}), "dataflow": StepDataflow(read_paths=((),), strictness="strict")}
    job, assignment = await jobs.stage("echo postgres:16", changes)
    assert "contains a secret" in error(await jobs.finish(job, assignment)).title
