"""The contract suite rejects broken executors. The plug-in how-to runs it against the intact example."""

import secrets
from contextlib import nullcontext

import pytest
from attrs import evolve

from graft.testing import ExecutorContract
from graft.testing.executor_contract import Harness
from tests.support.plugins import EXAMPLE


async def drops_secrets(submit, job):
    await submit(evolve(job, secrets={}))


async def retries(submit, job):
    await submit(evolve(job, command=("sh", "-c", '"$@" || "$@"', "sh", *job.command)))


async def duplicates(submit, job):
    await submit(job)
    await submit(evolve(job, key=job.key + secrets.token_hex(4)))


@pytest.mark.parametrize(
    ("bug", "test"),
    [
        (drops_secrets, ExecutorContract.test_arguments_and_secrets_arrive_verbatim),
        (retries, ExecutorContract.test_failures_are_reported_and_not_retried),
        (duplicates, ExecutorContract.test_a_job_outlives_its_connection_and_is_not_duplicated),
    ],
)
def test_a_broken_executor_fails(tmp_path, monkeypatch, bug, test):
    monkeypatch.syspath_prepend(EXAMPLE)
    from graft_detached import DetachedExecutor

    class Broken(DetachedExecutor):
        async def submit(self, job):
            await bug(super().submit, job)

    with pytest.raises(AssertionError, match=r"^(?!timed out)"):
        test(ExecutorContract(), Harness(lambda: nullcontext(Broken(tmp_path, 0.2)), tmp_path, "owner", 60))
