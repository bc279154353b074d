"""The inbox lists pauses, and tells the truth about members that cannot confirm a lost attempt."""

import pytest

from graft.engine import Engine
from graft.engine.commands import PauseRun
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.interfaces import WriteBatch
from graft.plan import Node
from graft.plan.actions import PythonAction
from graft.service.queries.history import RunReader
from graft.statuses import POSSIBLE_EFFECT
from graft.storage.memory import MemoryStore
from tests.engine.test_orphans import REFUND, deny, lost, started
from tests.support.engines import EngineHarness, flow

pytestmark = pytest.mark.pure


def reader_of(driven):
    driven.reload()
    store = MemoryStore()
    store.commit(WriteBatch(changes=[(*key, value) for key, value in driven.stored.items()]))
    values = Values(Engine(), view := StateView(store))
    return RunReader(view, values, values.paths)


@pytest.mark.parametrize("command", ["resolve", "retry"])
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda driven: None, "when a is back"),
        (lambda driven: driven.register("a", origin="1:restarted"), "when a is back"),
        (lambda driven: driven.register("a", origin="3:tag"), "member a, which was replaced"),
        (lambda driven: driven.forget("a"), "member a, which was removed"),
    ],
)
def test_a_confirmation_is_promised_only_while_the_data_directory_exists(change, expected, command):
    driven = lost(undo=REFUND)
    deny(driven)
    if command == "retry":
        driven.cancel()
    change(driven)
    reader = reader_of(driven)
    run = reader.run_view("r")
    # The cancelled payment has a notice until its undo has run.
    notices = [(item.path, item.kind) for item in reader.inbox() if item.is_notice]
    assert notices == ([("pay", POSSIBLE_EFFECT)] if command == "retry" else [])
    (item,) = [item for item in reader.inbox() if not item.is_notice]
    assert expected in item.ask
    assert item.ask.endswith(f"use `graft {command}`")
    assert ("is back" in item.ask) != ("old machine is off" in item.ask)
    assert run.waiting == reader.summary("r").waiting == f"{item.path}: {item.ask}"
    assert run.steps[-1].reason == item.ask


@pytest.mark.parametrize(
    ("reason", "kinds"),
    [("person", ["paused"]), ("internal", ["quarantined"]), ("store_full", ["store_full"]), ("interrupted", [])],
)
def test_pauses_that_only_a_user_ends_are_listed(reason, kinds):
    driven = started()
    driven.apply(PauseRun(1, reason, **driven.stamp()))
    assert [item.kind for item in reader_of(driven).inbox()] == kinds


def test_unplaceable_steps_are_listed_once_for_each_reason_until_a_member_joins():
    def needing(name, label, **options):
        return Node(name, PythonAction("shop:train"), runs_on=((label, "*"),), **options)

    driven = EngineHarness()
    driven.register("a")
    timed = needing("timed", "tpu", queue_timeout_ms=1000)
    driven.start(flow(needing("first", "gpu"), needing("second", "gpu"), needing("third", "fpga"), timed))
    first, third = reader_of(driven).inbox()
    assert (first.kind, first.path, third.path) == ("unplaceable", "first", "third")
    assert all(text in first.ask for text in ("gpu", "also 1 other step", "start a member", "`graft cancel`"))
    driven.register("b", labels=(("gpu", "a100"),))
    assert [item.path for item in reader_of(driven).inbox()] == ["third"]


def test_a_full_inbox_keeps_the_uncertain_steps():
    driven = lost(undo=REFUND)
    deny(driven)
    (uncertain,) = reader_of(driven).inbox()
    driven.start(flow(Node("pay", PythonAction("shop:pay"), runs_on=(("gpu", "*"),))), "a")
    assert [item.run_id for item in reader_of(driven).inbox()] == ["a", "r"]
    assert reader_of(driven).inbox(limit=1) == [uncertain]
