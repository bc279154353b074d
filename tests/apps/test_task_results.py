"""The run of a background task ends in the log entry that records its result."""

from types import SimpleNamespace

import pytest
import trio

import graft
from graft.engine import task_results
from graft.engine.commands import Decided, PauseRun, SucceedAttempts, UnpauseRun
from graft.engine.driver import attempts
from graft.engine.driver.host import Host
from graft.plan.spilled import INLINE_BYTES
from tests.apps.attached import open_standalone, open_workers, result_of
from tests.member.server.harness import lazy_hosts  # noqa: F401
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

app = graft.App("results", release="r1")
world = SimpleNamespace()

VALUES = {
    "none": None,
    "text": 'é"\n',
    "tagged": {"pair": (1, {2}), "number": 2**70},
    "nearly-spilled": "x" * (INLINE_BYTES - 4),
    "spilled": "x" * INLINE_BYTES,
}


@app.task
def produce(name: str):
    return VALUES[name]


@app.task
async def gated(number: int) -> int:
    await world.gate.wait()
    return number


@pytest.fixture
async def member(tmp_path, monkeypatch):
    world.gate = trio.Event()
    world.entries = []
    apply = Host.apply

    def record_entry(host, index, command):
        world.entries.append(command)
        return apply(host, index, command)

    monkeypatch.setattr(Host, "apply", record_entry)
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect(), max_steps=32)
        yield member


def entries_of(kind):
    return [command for command in world.entries if isinstance(command, kind)]


async def start_gated(member, count):
    for number in range(count):
        await member.client.start_flow("gated", {"number": number}, run_id=f"r{number}")
    await until(lambda: world.gate.statistics().tasks_waiting == count)


async def test_jobs_that_finish_together_share_small_entries_and_need_no_decision(member):
    count = 4 * attempts.MAX_BATCH_RUNS
    await start_gated(member, count)
    world.gate.set()
    assert [await result_of(member.client, f"r{number}") for number in range(count)] == list(range(count))
    assert not entries_of(Decided)
    assert member.engine.host.is_urgent
    assert 1 < max(len(entry.successes) for entry in entries_of(SucceedAttempts)) <= attempts.MAX_BATCH_RUNS


async def test_the_outputs_are_those_that_the_leader_would_decide(member, monkeypatch):
    async def stored_outputs():
        outputs = {}
        for name in VALUES:
            number = member.engine.host.engine.state.meta.next_run
            await member.client.start_flow("produce", {"name": name}, run_id=f"r{number}")
            await member.engine.wait_end(f"r{number}")
            outputs[name] = member.engine.host.view.outputs(number)
        return outputs

    concluded = await stored_outputs()
    assert all(concluded.values())
    assert len(entries_of(Decided)) == 1  # The outputs of `nearly-spilled` exceed the limit.

    world.entries.clear()
    monkeypatch.setattr(task_results, "conclude", lambda *_: None)
    assert await stored_outputs() == concluded
    assert len(entries_of(Decided)) == len(VALUES)


async def test_a_paused_run_ends_only_when_it_resumes(member):
    host = member.engine.host
    await start_gated(member, 1)
    await host.propose(PauseRun(1, "person", **host.stamp()))
    world.gate.set()
    await until(lambda: host.view.step(1, 0, 0).status == "succeeded")
    assert host.view.run(1).paused

    await host.propose(UnpauseRun(1, **host.stamp()))
    assert await result_of(member.client, "r0") == 0
