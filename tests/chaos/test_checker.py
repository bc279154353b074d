"""The checker detects planted violations and accepts valid histories.

A trace line is `EVENT STEP`, optionally followed by a run and an execution: `did charge r2 again`.
"""

from __future__ import annotations

import pytest

from graft.api.runs import EventView
from tests.chaos.checker import ORDERS_OF_A_SHOP, POOLS, TASKS, check_orders, over_limit, undone_for_nothing
from tests.chaos.evidence import Execution, parse_evidence

DONE = ["reserve[0]", "reserve[1]", "charge", "ship/pack", "ship/send"]
UNDONE = ["ship.undo/send.undo", "ship.undo/pack.undo", "charge.undo", "reserve.undo[0]", "reserve.undo[1]"]


def evidence(*trace: str) -> list[Execution]:
    lines = []
    for line in trace:
        what, step, run, serial, *_ = [*line.split(), *("r1", "x")[len(line.split()) - 2 :]]
        undoes = f"{run}:{step.replace('.undo', '')}" if ".undo" in step else "-"
        lines.append(f"{what} {run} {step} a {run}{step}{serial} 0 {run}:{step} {undoes}")
    return parse_evidence(lines)


def whole(*steps: str) -> list[str]:
    """Return the trace of steps that succeed in sequence."""
    return [f"{what} {step}" for step in steps for what in ("began", "did", "ended")]


def find_violations(status: str, *trace: str) -> list[str]:
    runs = {line.split()[2] if line.count(" ") > 1 else "r1" for line in trace}
    return check_orders(evidence(*trace), dict.fromkeys(runs, status), dict.fromkeys(runs, 0))


def test_valid_histories_pass() -> None:
    assert not find_violations("succeeded", *whole(*DONE, "close", "report"))
    assert not find_violations("failed", *whole(*DONE), "began close", "stopped close", *whole(*UNDONE, "report"))
    assert not find_violations("cancelled", "began charge r1 killed", *whole("charge", "charge.undo", "report"))


@pytest.mark.parametrize(
    ("status", "trace", "message"),
    [
        (
            "succeeded",
            ["began charge r1 lost", "did charge r1 lost", *whole("charge", "report")],
            "r1:charge happened 2 times",
        ),
        ("failed", whole(*DONE, *UNDONE[1:], "report"), "r1:ship/send was left behind by a run that failed"),
        ("cancelled", [*whole("charge"), "began charge.undo", "ended charge.undo", *whole("report")], "left behind"),
        ("succeeded", whole("charge", "charge.undo", "report"), "r1:charge was undone, and its run has succeeded"),
        ("failed", whole("charge", "reserve[0]", "reserve.undo[0]", "charge.undo", "report"), "charge began before"),
        (
            "failed",
            whole("charge", "ship/pack", "charge.undo", "ship.undo/pack.undo", "report"),
            "charge.undo began before ship.undo/pack.undo had ended",
        ),
        ("failed", whole("charge", "report", "charge.undo"), "report began before charge.undo had ended"),
        ("cancelled", whole("charge", "charge.undo"), "r1 ended without its finally"),
    ],
)
def test_a_violation_is_found(status: str, trace: list[str], message: str) -> None:
    assert any(message in violation for violation in find_violations(status, *trace)), find_violations(status, *trace)


@pytest.mark.parametrize(
    ("step", "what", "limit"),
    [
        ("reserve[0]", "pool desk", POOLS["desk"]),
        ("charge.undo", "pool cluster.license", POOLS["cluster.license"]),
        ("ship/pack", "key of pack", TASKS["pack"]["concurrency"]["limit"]),
        ("close", "shop 0", ORDERS_OF_A_SHOP),
    ],
)
def test_exceeded_pool_or_key_limit_is_detected(step: str, what: str, limit: int) -> None:
    def at_once(count: int) -> list[str]:
        trace = [f"{event} {step} r{i} x" for event in ("began", "did") for i in range(count)]
        return [violation for violation in find_violations("succeeded", *trace) if violation.startswith(what)]

    assert not at_once(limit)
    assert at_once(limit + 1)[0].startswith(f"{what}: {limit + 1} at once, and the limit is {limit}")


def test_a_key_is_held_between_two_attempts_and_a_pool_is_not() -> None:
    trace = ["began charge", "stopped charge", "began charge r2", "ended charge r2", "began charge r1 y"]
    assert over_limit("key", 1, evidence(*trace), lambda execution: execution.key)
    assert not over_limit("pool", 1, evidence(*trace), lambda execution: execution.first)


@pytest.mark.parametrize(
    ("statuses", "is_right"),
    [
        ("running succeeded", True),
        ("running backing_off running uncertain cancelled", True),
        ("running backing_off running failed", False),
        ("queued cancelled", False),
    ],
)
def test_undo_requires_a_possible_effect(statuses: str, is_right: bool) -> None:
    events = [EventView(i, "r1", 0, "charge", what, "", 1) for i, what in enumerate(statuses.split())]
    assert (not undone_for_nothing(evidence("began charge.undo"), events)) == is_right
