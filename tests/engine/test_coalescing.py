"""Starts with a `coalesce` key: an execution begins after the last one, and two never overlap."""

import random

import pytest
from attrs import evolve

from graft.engine import StartAttempt, threads
from graft.engine.commands import AttemptId, ConfirmEnded, MoveRun, RenewHolds, ShelveRuns, StartRun
from graft.engine.records import NONE, attempt_marker
from graft.engine.registries import start_tokens
from graft.engine.scheduler import coalescing
from graft.engine.scheduler.admission import EXISTS, KEY_HELD
from graft.plan import Concurrency, Retry
from tests.engine.test_backlog import ASYNC, BASE, HOUR, Shop
from tests.simulators.engine import invariants
from tests.support.engines import flow, task

KEYS = ("a", "b")
OPERATIONS = (
    *("enqueue", "enqueue", "enqueue", "resend", "finish", "finish", "fail", "abandon", "return"),
    *("cancel", "retry", "pause", "wait", "shelve", "failover", "release"),
)


def alone(node, **options):
    """Return the plan of a task that is started alone."""
    plan = flow(node, **options)
    return evolve(plan, blocks=(evolve(plan.root, is_task=True),))


TASK = alone(task("work"))
RETRIED = task("work", retry=Retry(attempts=2))
DAG = flow(RETRIED)
PLANS = (alone(RETRIED), alone(RETRIED, concurrency=Concurrency(max_queue=None)), DAG, ASYNC)


class Site(Shop):
    """An app, and a ledger of its enqueues that is derived only from the replies and the attempts."""

    def __init__(self, plan=TASK, **options):
        self.key_of = {}
        self.unserved = set()  # the runs that have accepted an enqueue, and have had no attempt yet
        self.attempted = set()
        self.abandoned = set()  # the attempts whose threads are still running
        super().__init__(plan, **{"slots": 4, "script": (task("work"),), **options})

    def apply(self, command):
        applied = super().apply(command)
        if isinstance(command, StartRun) and applied.refused is None:
            self.key_of[applied.result] = command.coalesce
        for run in (effect.key[0] for effect in applied.effects if isinstance(effect, StartAttempt)):
            self.unserved.discard(run)
            self.attempted.add(run)
            busy = {key[0] for key in (*self.attempts, *self.abandoned)} - {run}
            assert self.key_of[run] not in map(self.key_of.get, busy), f"run {run} overlaps one of {busy}"
        return applied

    def enqueue(self, key="a", run_id=None, **options):
        """Start a run as the service does, and return its number."""
        run_id = run_id or f"r{len(self.log)}"
        follows = 0
        while True:
            applied = self.apply(
                StartRun(run_id, self.plan, b"{}", BASE, coalesce=key, follows=follows, **options, **self.stamp())
            )
            if applied.refused != coalescing.BEGUN:
                break
            follows = applied.result
        if applied.refused in (EXISTS, start_tokens.ACCEPTED):
            return applied.result
        assert self.key_of[applied.result] == key
        if applied.refused is not None:
            assert applied.refused == coalescing.JOINS
            assert applied.result not in self.attempted, "it has joined a run that had begun"
        if applied.result not in self.attempted:
            self.unserved.add(applied.result)
        return applied.result

    def abandon(self, key):
        """Report the end of an attempt whose thread keeps running."""
        attempt = AttemptId(*key, self.attempts[key].token)
        self.abandoned.add(attempt)
        is_cancelled = self.state.steps[key].status == "cancelling"
        self.settle(key, "cancelled" if is_cancelled else "timed_out", thread=attempt_marker(*attempt))
        return attempt

    def end_thread(self, attempt):
        self.abandoned.remove(attempt)
        self.apply(ConfirmEnded("shop", (attempt,), **self.stamp()))

    def wait(self, milliseconds):
        """Let time pass, while a member renews the holds for the abandoned threads."""
        self.now += milliseconds
        self.wall += milliseconds
        held = {key for attempt in self.abandoned for key in (tuple(attempt[:3]), (attempt.run, 0, NONE))}
        self.apply(RenewHolds(tuple(sorted(held)), **self.stamp()))
        self.sleep(0)


def test_starts_share_a_run_until_it_begins_and_then_one_successor():
    site = Site(slots=0)
    assert [site.enqueue(), site.enqueue(), site.enqueue("b")] == [1, 1, 2]
    site.connect(4)
    assert [site.enqueue(), site.enqueue()] == [3, 3]
    assert site.started == [1, 2]
    site.assert_drains(3)


def test_a_delayed_run_is_joined_on_disk():
    site = Site()
    site.shelve(site.enqueue(delay_ms=HOUR))
    assert site.enqueue() == 1
    site.sleep(HOUR)
    assert site.enqueue(delay_ms=HOUR) == 2
    site.sleep(HOUR)
    assert site.started == [1]
    site.assert_drains(2)


def test_a_cancelled_successor_is_replaced_and_cannot_be_retried_meanwhile():
    site = Site()
    site.enqueue()
    site.cancel(site.enqueue())
    assert site.enqueue() == 3
    assert site.retry(2).refused.endswith(KEY_HELD)


def test_the_successor_waits_for_an_abandoned_thread_until_its_worker_is_lost():
    site = Site()
    site.enqueue()
    site.enqueue()
    site.abandon((1, 0, 0))
    site.wait(HOUR)
    assert (site.started, site.ended) == ([1], {})
    site.abandoned.clear()
    site.sleep(2 * threads.RENEWAL_MS)
    assert (site.started, list(site.ended.values())) == ([1, 2], ["failed"])


def act(site, rng, sent, cancelled):
    """Perform one random operation."""
    runs = list(site.key_of)
    attempt = rng.choice(sorted(site.attempts)) if site.attempts else None
    is_task = attempt is not None and not site.is_function(attempt)
    match rng.choice(OPERATIONS):
        case "enqueue":
            run_id = f"r{len(site.log)}"
            options = {"delay_ms": rng.choice((0, 0, HOUR)), "token": rng.choice(("", run_id))}
            key = rng.choice(KEYS)
            next_run = site.state.meta.next_run
            if site.enqueue(key, run_id, **options) == next_run:
                sent.append((next_run, key, run_id, options))
        case "resend" if sent:
            run, key, run_id, options = rng.choice(sent)
            assert site.enqueue(key, run_id, **options) == run
        case "finish" if attempt:
            site.finish(attempt)
        case "fail" if is_task:
            site.settle(attempt, "failed")
        case "abandon" if is_task:
            site.abandon(attempt)
        case "return" if site.abandoned:
            site.end_thread(rng.choice(sorted(site.abandoned)))
        case "cancel" if runs:
            cancelled.add(run := rng.choice(runs[-3:]))
            site.cancel(run)
        case "retry" if finished := [run for run in runs if site.state.unfinished_run(run) is None]:
            # Retrying a step that waits for a thread is an operator's decision to overlap it.
            site.retry(rng.choice(finished))
        case "pause" if runs:
            rng.choice((site.pause, site.unpause, site.unpause))(rng.choice(runs[-3:]))
        case "wait":
            site.wait(rng.choice((1000, HOUR)))
        case "shelve":
            site.apply(ShelveRuns(tuple(runs), **site.stamp()))
        case "failover":
            site.reload()
            if rng.random() < 0.5:
                site.register()
                site.connect(2)
        case "release" if runs:
            site.connect(rng.choice((0, 1, 2)), rng.choice("AB"))
            site.apply(MoveRun(rng.choice(runs), 0, **site.stamp()))


@pytest.mark.parametrize("seed", range(40))
def test_an_execution_begins_after_the_last_enqueue_and_none_overlap(seed):
    rng = random.Random(seed)
    plan = PLANS[seed % len(PLANS)]
    site = Site(plan, slots=rng.choice((0, 1, 2)), window=rng.choice((0, 4)))
    sent = []
    cancelled = set()
    for _ in range(80):
        act(site, rng, sent, cancelled)
        if rng.random() < 0.5:
            site.lead()
        invariants.check(site.state)
        waiting = [site.key_of[run] for run in site.unserved - cancelled]
        # A DAG counts as begun before its first attempt.
        assert max(map(waiting.count, KEYS)) <= 1 + (plan is DAG), "a key has two successors"

    site.connect(2, "C")
    for attempt in sorted(site.abandoned):
        site.end_thread(attempt)
    for run in site.key_of:
        site.unpause(run)
    for _ in range(4):
        site.wait(HOUR)
        site.work()
    assert site.unserved <= cancelled
    assert len(site.ended) == len(site.key_of)
    assert not site.state.coalescing
