"""The executor that chooses by price, over executors that run real processes."""

import os

import pytest

from graft.config import load
from graft.errors import InvalidConfig
from graft.executors.definitions import find_executor, member_violations
from graft.executors.interface import JobRejected, Unavailable
from graft.testing import ExecutorContract
from graft.testing.executor_contract import Harness
from tests.support.plugins import install_plugins

SETTINGS = """
[executors]
any = { type = "cheapest", executors = ["high", "low"], store = "store" }
high = { type = "detached", hourly_cost = 3600, max_jobs = 2 }
low = { type = "detached", hourly_cost = 1, max_jobs = 1 }
"""


@pytest.fixture
def connect(tmp_path, monkeypatch):
    for path in install_plugins(tmp_path / "site").split(os.pathsep):
        monkeypatch.syspath_prepend(path)
    (tmp_path / "graft.toml").write_text(SETTINGS)

    def connect():
        definition = find_executor("any", project=tmp_path)
        return definition.open(definition.context(tmp_path, 0.2))

    return connect


@pytest.fixture
def faults(connect, monkeypatch):
    """Return a mapping in which a test sets the fault of each executor."""
    from graft_detached import DetachedExecutor

    faults = {}

    def inject(method):
        async def call(self, *arguments):
            fault = faults.get(self.jobs.parent.name)
            if fault == "down":
                raise Unavailable(fault)
            if fault == "rejects" and method.__name__ == "submit":
                raise JobRejected(fault)
            result = await method(self, *arguments)
            if fault == "loses responses":
                raise Unavailable(fault)
            return result

        monkeypatch.setattr(DetachedExecutor, method.__name__, call)

    inject(DetachedExecutor.submit)
    inject(DetachedExecutor.watch)
    return faults


@pytest.fixture
def harness(connect, tmp_path):
    return Harness(connect, tmp_path, "o", 120)


def placed(directory):
    return sorted(path.parents[2].name for path in directory.glob("*/processes/o/*"))


class TestContract(ExecutorContract):
    pass


async def test_the_cheapest_with_room_is_chosen(harness, tmp_path):
    jobs = [harness.job(name, "true") for name in "abc"]
    extra = harness.job("d", "true")
    async with harness.submitted(*jobs) as executor:
        assert placed(tmp_path) == ["high", "high", "low"]
        with pytest.raises(Unavailable, match="max_jobs"):
            await executor.submit(extra)
        for job in jobs:
            await harness.wait_state(executor, job, "finished")
        await executor.submit(extra)
        assert (await harness.wait_state(executor, extra, "finished")).job_id == "low/o-d"
        await executor.clean_up("o", [extra.key])


async def test_a_job_that_all_reject_has_every_reason(harness, faults):
    faults.update(low="rejects", high="rejects")
    async with harness.connect() as executor:
        with pytest.raises(JobRejected, match="high: rejects; low: rejects"):
            await executor.submit(harness.job("a", "true"))


@pytest.mark.parametrize("fault", ["loses responses", "down"])
async def test_a_job_stays_with_an_executor_that_may_have_it(harness, faults, tmp_path, fault):
    job = harness.job("a", "echo ran >> runs")
    faults.update(low="rejects", high=fault)
    for _ in range(2):
        async with harness.connect() as executor:
            with pytest.raises(Unavailable):
                await executor.submit(job)
            assert (await executor.watch("o", [job.key], 0))[job.key].state == "unknown"
        faults.update(low=None, high="down")
    async with harness.connect() as executor:
        await executor.submit(other := harness.job("b", "true"))
        await harness.wait_state(executor, other, "finished")
        await executor.clean_up("o", [other.key])
    faults.clear()
    async with harness.submitted(job) as executor:
        assert placed(tmp_path) == ["high"]
        assert await executor.hourly_cost("o", job.key) == 3600
    assert harness.read("runs") == "ran\n"


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ('"low"]', '"lwo"]'),
        ('"low"]', '"any"]'),
        ('"low"]', '"thread"]'),
        ('"high", "low"', ""),
        (', store = "store"', ""),
        ('"store"', '"store", hourly_cost = 1'),
    ],
)
def test_invalid_settings(connect, tmp_path, old, new):
    (tmp_path / "graft.toml").write_text(SETTINGS.replace(old, new))
    with pytest.raises(InvalidConfig, match=r"executors\.any\."):
        connect()
    with pytest.raises(InvalidConfig, match=r"executors\.any\."):
        load([tmp_path / "graft.toml"], check=member_violations)
