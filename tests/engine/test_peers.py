"""Calls to other runs and aliases, with commands that a leader prepared too early or proposed twice."""

import pytest

from graft.engine.commands import (
    CallPeer,
    DeployFlow,
    FirstSignal,
    PeerStart,
    RegisterPlan,
    RemoveRuns,
    StartRun,
    SweepRun,
)
from graft.engine.operations import answers, peers
from graft.engine.records import REOPEN_TOPIC, STATE_TOPIC, PeerRun
from graft.engine.registries import aliases
from graft.plan import Node, encode, plan_hash
from graft.plan.actions import PeerAction
from graft.plan.calls import encode_activation
from tests.simulators.engine.apps.scripts import Stage, activate, as_async
from tests.support.engines import EngineHarness, flow, task

CHILD = flow(task("work"))
ASYNC = flow(as_async(CHILD).root.nodes[-1])


def call(operation, name="call", **fields):
    return Node(name, PeerAction(operation, **fields))


def start_call(operation="start", name="call"):
    return call(operation, name, plan=encode(CHILD).decode())


class Runs(EngineHarness):
    """An engine whose async flows make one call after another. The test plays the leader."""

    def __init__(self):
        super().__init__()
        self.register()
        self.scripts = {}

    @property
    def state(self):
        return self.engine.state

    def begin(self, *nodes, run_id="r"):
        run = self.start(ASYNC, run_id).result
        self.scripts[run] = tuple(Stage((node,), is_optional=False) for node in nodes)
        self.activate(run)
        return run

    def activate(self, run=1):
        scope = self.state.scopes[run, 0]
        report = activate(
            self.scripts[run],
            self.state.journal_of(scope),
            scope.history.epoch,
            lambda ordinal: self.last_events[run, 0, ordinal][0] == "succeeded",
        )
        self.settle((run, 0, 0), report.status, report.error, adds=encode_activation(report.activation))

    def command(self, ordinal=1, run=1, **fields):
        return CallPeer(run, 0, ordinal, self.state.runs[run].generation, **fields, **self.stamp())

    def starting(self, id="child", *, alias="", limit=10, is_owned=False, **fields):
        start = PeerStart(plan_hash(CHILD), b"{}", "", "", alias, True, limit)
        return self.command(peer=PeerRun(id, 0, is_owned=is_owned), start=start, **fields)

    def step(self, ordinal=1, run=1):
        return self.state.steps[run, 0, ordinal]

    def asks_again(self, command):
        self.decides.clear()
        self.apply(command)
        return [effect.key for effect in self.decides] == [(command.run, 0, command.ordinal)]

    def start_aliased(self, run_id, message_id=None):
        message = message_id and FirstSignal(message_id, "item", b"1", "sent")
        command = StartRun(run_id, plan_hash(CHILD), b"{}", first_signal=message, alias="one", **self.stamp())
        applied = self.apply(command)
        return applied.refused, applied.result


@pytest.fixture
def runs():
    return Runs()


def test_start_commits_with_its_step_and_a_duplicate_is_ignored(runs):
    runs.begin(start_call())
    command = runs.starting(value=b'"child"')
    runs.apply(command)
    assert runs.step().status == "succeeded"
    child = runs.state.runs[2]
    assert (child.id, child.starter, child.origin, child.upstream) == ("child", "r", 1, ("flow",))
    assert runs.apply(command).refused == peers.OBSOLETE


def test_duplicate_of_a_start_is_ignored_after_its_step_was_woken(runs):
    runs.begin(start_call("run"))
    command = runs.starting()
    runs.apply(command)
    runs.reload()
    assert runs.step().awaits_peer
    runs.settle((2, 0, 0))
    assert runs.step().status == "ready"
    assert runs.apply(command).refused == peers.OBSOLETE


def test_cancelled_step_starts_nothing(runs):
    runs.begin(start_call())
    command = runs.starting(value=b'"child"')
    runs.cancel()
    runs.activate()
    assert runs.apply(command).refused == peers.OBSOLETE
    assert runs.state.meta.next_run == 2


@pytest.mark.parametrize(("is_owned", "status"), [(True, "cancelling"), (False, "running")])
def test_cancelling_a_call_cancels_only_a_run_that_it_owns(runs, is_owned, status):
    runs.begin(start_call("run"))
    runs.apply(runs.starting(is_owned=is_owned))
    runs.cancel()
    runs.activate()
    assert runs.state.runs[2].status == status


def test_wait_for_a_run_that_has_ended_meanwhile_is_prepared_again(runs):
    runs.begin(call("result"))
    runs.start(CHILD, "other")
    command = runs.command(peer=PeerRun("other", 2))
    runs.settle((2, 0, 0))
    runs.drain()
    assert runs.asks_again(command)


@pytest.mark.parametrize("topic", [STATE_TOPIC, 7])
def test_wait_for_news_that_has_come_meanwhile_is_prepared_again(runs, topic):
    runs.begin(call("state"))
    runs.start(CHILD, "other")
    assert runs.asks_again(runs.command(peer=PeerRun("other", 2, topic=topic), seen=1))
    assert not runs.asks_again(runs.command(peer=PeerRun("other", 2, topic=topic), seen=0))


def test_awaited_run_is_not_removed_until_its_result_is_read(runs):
    runs.begin(start_call("run"))
    runs.apply(runs.starting())
    runs.settle((2, 0, 0))
    runs.reload()
    assert runs.apply(RemoveRuns(((2, 1),), **runs.stamp())).result == []
    runs.apply(runs.command(was_done=True, peer=runs.step().peer, value=b"{}"))
    assert runs.apply(RemoveRuns(((2, 1),), **runs.stamp())).result == [2]


def test_retry_passes_the_effect_to_the_equal_call(runs):
    runs.begin(start_call(), task("ship"))
    runs.apply(runs.starting(value=b'"child"'))
    runs.activate()
    runs.settle((1, 0, 2), "failed")
    runs.activate()
    runs.reload()
    runs.retry(1, 0, 1)
    runs.activate()
    runs.reload()
    assert (runs.step().status, runs.step().peer) == ("ready", PeerRun("child", 2, is_done=True))


def test_descendants_are_limited_until_they_finish(runs):
    runs.begin(start_call(name="first"), start_call(name="second"))
    runs.apply(runs.starting(limit=1, value=b"1"))
    runs.activate()
    runs.reload()
    runs.apply(runs.starting("another", limit=1, ordinal=2, value=b"1"))
    assert "1 unfinished runs descend" in runs.step(2).error.title
    runs.activate()
    runs.settle((2, 0, 0))
    runs.retry()
    runs.activate()
    runs.apply(runs.starting("another", limit=1, ordinal=2, value=b"1"))
    assert runs.step(2).status == "succeeded"


def test_alias_that_was_taken_meanwhile_is_looked_up_again(runs):
    runs.start(CHILD, "registers-the-plan")
    run = runs.begin(start_call())
    command = runs.starting(alias="one", run=run, value=b"1")
    runs.start_aliased("faster")
    assert runs.asks_again(command)


def test_alias_has_one_unfinished_run_and_takes_each_message_once(runs):
    runs.start(CHILD, "registers-the-plan")
    assert runs.start_aliased("a", "m1") == (None, 2)
    runs.reload()
    assert runs.start_aliased("b") == (aliases.TAKEN, 2)
    runs.signal("item", "m2", run=2)
    assert runs.start_aliased("b", "m2") == (aliases.DELIVERED, 2)
    runs.settle((2, 0, 0), "failed")
    runs.reload()
    # The failed run has not read the message, so the next one takes it.
    assert runs.start_aliased("b", "m2") == (None, 3)
    runs.reload()
    assert runs.start_aliased("c", "m2") == (aliases.DELIVERED, 3)
    assert "now belongs to run b" in runs.retry(2).refused
    runs.settle((3, 0, 0))
    assert runs.retry(2).refused is None
    assert runs.start_aliased("c") == (aliases.TAKEN, 2)


def test_removal_deletes_the_rows_of_an_alias(runs):
    runs.start(CHILD, "registers-the-plan")
    runs.drain()
    before = {key for table, key in runs.stored if table == "keys"}
    for no in (2, 3):
        runs.start_aliased(f"run-{no}", f"m{no}")
        runs.settle((no, 0, 0))
    for no, rows_left in ((2, 5), (3, 0)):
        runs.apply(RemoveRuns(((no, 1),), **runs.stamp()))
        runs.apply(SweepRun(no, 100, **runs.stamp()))
        runs.drain()
        assert len({key for table, key in runs.stored if table == "keys"} - before) == rows_left
    assert runs.start_aliased("again", "m3") == (None, 4)


def test_closed_signal_refuses_senders_until_a_retry_removes_the_close(runs):
    runs.begin(task("before"), call("close", signal="item"), task("after"))
    runs.signal("item", "early")
    runs.settle((1, 0, 1))
    runs.activate()
    runs.reload()
    assert runs.signal("item", "late").refused == answers.CLOSED
    assert runs.signal("item", "early").refused is None
    runs.activate()
    for from_step, refused in (((), answers.CLOSED), ((0, 1), None)):
        runs.settle((1, 0, 3), "failed")
        runs.activate()
        runs.retry(1, *from_step)
        assert runs.signal("item", "late").refused == refused
        runs.activate()


def test_sender_to_an_alias_waits_for_the_end_of_a_run_that_has_closed_the_signal(runs):
    runs.begin(call("close", signal="item"), run_id="collector")
    run = runs.begin(start_call("signal"))
    message = FirstSignal("m", "item", b"1", "sent")
    runs.apply(runs.command(run=run, peer=PeerRun("collector", 1), message=message, value=b"1", follows_alias=True))
    assert runs.step(run=run).peer == PeerRun("collector", 1, topic=REOPEN_TOPIC)
    runs.activate()
    assert runs.step(run=run).status == "ready"


@pytest.mark.parametrize("is_deployed", [False, True])
def test_a_start_sets_the_retention_of_a_flow_unless_that_is_deployed(is_deployed):
    runs = Runs()
    runs.begin(call("start", plan=encode(CHILD).decode(), retention=(1, 0)))
    if is_deployed:
        runs.apply(DeployFlow(runs.apply(RegisterPlan(encode(CHILD))).result, **runs.stamp()))
    assert runs.apply(runs.starting()).refused is None
    assert bool(runs.state.retentions) != is_deployed
