"""The kept counts of runs, as the views of queues report them."""

from graft.engine import run_counts
from graft.engine.commands import RemoveRuns
from graft.engine.driver.state.view import StateView
from graft.plan import Concurrency, ErrorRecord
from graft.service.queries.queues import queue_views
from tests.support.engines import EngineHarness, flow, task
from tests.support.operation_counts import assert_bounded, count_operations

JOB = flow(task("a"))
MINUTE = 60_000


class Rows:
    """A store that can read the rows of a harness."""

    def __init__(self, stored):
        self.stored = stored

    def get(self, table, key):
        return self.stored.get((table, key))

    def scan(self, table, start, stop, *, reverse, limit):
        rows = [(key, value) for (name, key), value in self.stored.items() if name == table and start <= key < stop]
        return sorted(rows, reverse=reverse)[:limit]


def backlog(size, plan=JOB, *, check=True):
    """Start a run every second, on a member with one slot."""
    driven = EngineHarness(slots=(("*", 1),), check=check)
    driven.register()
    for number in range(size):
        driven.start(plan, f"r{number}")
        driven.timers(1000)
    driven.drain()
    return driven


def queue_of(driven):
    driven.drain()
    return next(iter(queue_views(driven.engine, StateView(Rows(driven.stored)), driven.wall)), None)


def figures(driven):
    queue = queue_of(driven)
    return queue.running, queue.queued, queue.waiting, queue.age_ms(driven.wall)


def test_the_length_and_age_follow_the_runs():
    driven = backlog(5)
    assert figures(driven) == (1, 4, 0, 4000)
    driven.settle(min(driven.attempts))
    assert figures(driven) == (1, 3, 0, 3000)
    driven.cancel(3)
    driven.pause(4)
    driven.reload()
    assert figures(driven) == (1, 1, 1, 1000)
    driven.unpause(4)
    assert figures(driven) == (1, 2, 0, 1000)


def test_runs_that_lack_a_key_or_a_member_are_queued():
    driven = backlog(3, flow(task("a"), concurrency=Concurrency(limit=1)))
    assert figures(driven) == (1, 2, 0, 2000)
    driven.down()
    assert figures(driven) == (0, 3, 0, 2000)


def test_outcomes_outlive_their_runs_for_the_period():
    driven = backlog(3)
    driven.cancel(3)
    driven.settle(min(driven.attempts), "failed", error=ErrorRecord("exit.1", "failed"))
    driven.settle(min(driven.attempts))
    driven.timers(30 * MINUTE)
    driven.retry(1)
    driven.settle(min(driven.attempts))
    assert driven.apply(RemoveRuns(((1, 2), (2, 1)), **driven.stamp())).result == [1, 2]
    driven.reload()
    queue = queue_of(driven)
    assert (queue.started, queue.succeeded, queue.failed, queue.cancelled) == (4, 2, 1, 1)
    driven.timers(30 * MINUTE)
    assert (queue_of(driven).started, queue_of(driven).finished) == (1, 1)
    driven.timers(30 * MINUTE)
    assert queue_of(driven) is None
    driven.apply(RemoveRuns(((3, 1),), **driven.stamp()))
    assert not driven.engine.state.run_counts


def test_runs_of_earlier_rules_keep_their_age(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(run_counts, "COUNT_RULES", 1000)
        driven = backlog(4)
    assert figures(driven) == (1, 3, 0, 3000)
    driven.settle(min(driven.attempts))
    assert figures(driven) == (1, 2, 0, 2000)
    driven.down()
    assert figures(driven) == (0, 3, 0, 2000)
    assert (queue_of(driven).started, queue_of(driven).succeeded) == (0, 1)


def test_reading_a_queue_does_not_visit_its_runs():
    def read(size):
        driven = backlog(size, check=False)
        queue_of(driven)  # The first read builds the census of the runs in memory.
        with count_operations() as counts:
            (queue,) = queue_views(driven.engine, StateView(Rows(driven.stored)), driven.wall)
        assert queue.queued == size - 1
        return counts

    assert_bounded(read(20), read(60), 40)
