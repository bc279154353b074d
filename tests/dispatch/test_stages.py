"""The pipeline's handling of attempts that wait in a stage."""

from math import inf
from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from graft.dispatch.stages import Pipeline, Stage, Wait
from graft.worker.assignment import Outcome
from tests.support.waiting import pause

pytestmark = pytest.mark.pure


class Gate(Stage):
    """A stage that delays attempts until `opened` is set, and outcomes until `released` is."""

    def __init__(self, grace_seconds):
        self.opened, self.released, self.grace_seconds = trio.Event(), trio.Event(), grace_seconds

    def prepare(self, attempt):
        return None if self.opened.is_set() else Wait(self.opened.wait)

    def finish(self, attempt, outcome):
        async def release():
            await self.released.wait()
            return outcome

        return Wait(release, self.grace_seconds)


class Rig:
    """A pipeline with one gate, and a worker whose attempts succeed at once."""

    def __init__(self, nursery, grace_seconds=inf):
        self.gate, self.started, self.settled = Gate(grace_seconds), [], {}
        self.pipeline = Pipeline([self.gate], self, nursery)

    def start(self, assignment, settle):
        self.started.append(assignment.token)
        settle(assignment, Outcome("succeeded"))

    def submit(self, token):
        assignment = SimpleNamespace(key=(1, 0, 0), token=token, app=None)
        self.pipeline.start(assignment, lambda _, outcome: self.settled.update({token: outcome.status}))


async def test_waiting_attempts_start_once_and_in_order_unless_they_are_cancelled(nursery):
    rig = Rig(nursery)
    for token in (*range(20), 3):
        rig.submit(token)
    await wait_all_tasks_blocked()
    rig.gate.opened.set()
    rig.pipeline.cancel((1, 0, 0), 0)  # too late to interrupt its wait
    await wait_all_tasks_blocked()
    assert (rig.started, rig.settled) == (list(range(1, 20)), {0: "cancelled"})


@pytest.mark.parametrize(("grace_seconds", "status"), [(5, "cancelled"), (20, "succeeded"), (inf, "succeeded")])
async def test_a_finished_attempt_keeps_its_outcome_within_the_grace_period(autojump_clock, grace_seconds, status):
    async with trio.open_nursery() as nursery:
        rig = Rig(nursery, grace_seconds)
        rig.gate.opened.set()
        rig.submit(1)
        rig.pipeline.cancel((1, 0, 0), 1)
        await pause(10)
        rig.gate.released.set()
    assert rig.settled == {1: status}
