"""An app's garbage collector has its default thresholds and a large heap, so a worker must leave it little to do."""

import gc
import weakref

import pytest

from graft.apps.attempts import ReceivedAttempt
from graft.async_flows.execution import Execution
from graft.worker.python.loop_calls import Call
from tests.apps.attached import open_standalone, open_workers, result_of
from tests.apps.depot import app, fresh_world  # noqa: F401
from tests.support.waiting import until

RUNS = 3


@pytest.fixture
def without_collector():
    was_enabled = gc.isenabled()
    gc.disable()
    yield
    if was_enabled:
        gc.enable()


def track_instances(cls, monkeypatch):
    """Return a list that gets a weak reference to each new instance of a class."""
    references = []
    initialize = cls.__init__

    def track(self, *args, **kwargs):
        initialize(self, *args, **kwargs)
        references.append(weakref.ref(self))

    monkeypatch.setattr(cls, "__init__", track)
    return references


@pytest.mark.parametrize("cls", [ReceivedAttempt, Call, Execution])
async def test_finished_work_is_freed_without_the_collector(tmp_path, monkeypatch, without_collector, cls):
    references = track_instances(cls, monkeypatch)
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        for _ in range(RUNS):
            assert await result_of(member.client, await member.client.start_flow("chain")) == 8
        assert len(references) >= RUNS
        # The variable of a periodic loop may still hold one.
        await until(lambda: sum(reference() is not None for reference in references) < RUNS)
