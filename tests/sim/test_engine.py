"""Determinism, bug detection and shrinking in the engine simulation."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

import pytest

from graft.engine.commands import decode_command
from graft.plan import Block, Catch, Node, Plan, joins
from graft.plan.actions import PythonAction, RunAction
from tests.simulators.__main__ import main
from tests.simulators.engine import runner as playing
from tests.simulators.engine.bugs import BUGS, find_bug
from tests.simulators.engine.command import shrink_trial
from tests.simulators.engine.harness import EngineHarness
from tests.simulators.engine.injectors import INJECTORS
from tests.simulators.engine.late_trials import SCHEDULE_KINDS, draw_late
from tests.simulators.engine.reference_model import FlatFlow
from tests.simulators.engine.runner import run_trial
from tests.simulators.engine.trial import KINDS, Trial, draw, draw_with_hits, loads
from tests.simulators.engine.world import EngineWorld
from tests.simulators.raft.bugbank.mutation import Bug, edit, planted
from tests.support.matrices import release_unless


@pytest.mark.parametrize("first", release_unless(range(0, 100, 25), lambda first: first == 0))
def test_all_invariants_hold(first: int) -> None:
    for seed in range(first, first + 25):
        verdict = run_trial(draw(seed))
        assert not verdict.rule, f"seed {seed}: {verdict.text}"


def test_hits_of_queued_steps_meet_crashes_and_cancellation() -> None:
    fired = Counter()
    for seed in (0, 22, 23, 32, 38, 51):
        verdict = run_trial(draw_with_hits(seed))
        assert not verdict.rule, f"seed {seed}: {verdict.text}"
        fired += verdict.fired
    assert fired.keys() >= {"hits", "outdated_hits", "die", "reload", "cancel_run", "cancel_step", "pause", "upgraded"}


@pytest.mark.release
@pytest.mark.parametrize(
    ("target", "old", "new"),
    [
        ("may_skip_attempt", 'step.status != "queued" or ', ""),
        ("reuse", " or s.run_of(step).revision != command.revision", ""),
    ],
)
def test_a_bug_in_hits_is_found(target: str, old: str, new: str) -> None:
    with planted(Bug("hits", "an outdated hit counts", "", (edit(f"engine.hits:{target}", old, new),))):
        assert any(run_trial(draw_with_hits(seed)).rule for seed in range(500))


@pytest.mark.parametrize("seeds", release_unless([(22, 28, 36, 40, 62), range(150)], lambda seeds: 0 not in seeds))
def test_late_hooks_agree_with_their_model(seeds: Iterable[int]) -> None:
    fired = Counter()
    for seed in seeds:
        verdict = run_trial(draw_late(seed))
        assert not verdict.rule, f"seed {seed}: {verdict.text}"
        fired += verdict.fired
    assert fired.keys() >= {
        "late run",
        "missed time",
        "joint alert",
        "shelved",
        "retry",
        "backfill",
        "remove",
        "reload",
    }


@pytest.mark.release
@pytest.mark.parametrize(
    ("target", "old", "new"),
    [
        ("deadlines:run_started", "run.is_backfill or ", ""),
        ("deadlines:run_reopened", "run.late_at > s.meta.wall", "run.late_at"),
        ("lateness:sections", "report.quiet_until <= s.meta.wall", "True"),
    ],
)
def test_a_bug_in_late_hooks_is_found(target: str, old: str, new: str) -> None:
    with planted(Bug("late", "a wrong alert", "", (edit(f"engine.{target}", old, new),))):
        assert any(run_trial(draw_late(seed)).rule for seed in range(100))


def test_reference_model_handles_a_race_loser_that_never_started() -> None:
    """Its catch handler is skipped. The model used to wait for it forever in one of 25,000 seeds."""
    step = PythonAction("m:f")
    slow = Node("slow", step, needs=("quick",), catch=(Catch(("*",), "handler"),))
    winner = Node("winner", step, needs=("quick", "slow"), join="any_succeeded")
    flow = FlatFlow([Node("quick", step), slow, winner, Node("handler", step)])
    flow.evaluate([("quick", "succeeded", ""), ("winner", "succeeded", "")])
    assert flow.status == {"quick": "succeeded", "slow": "cancelled", "winner": "succeeded", "handler": "skipped"}


def test_trial_is_deterministic(monkeypatch: pytest.MonkeyPatch) -> None:
    worlds: list[EngineWorld] = []

    class RecordingWorld(EngineWorld):
        def __init__(self, trial: Trial) -> None:
            super().__init__(trial)
            worlds.append(self)

    monkeypatch.setattr(playing, "EngineWorld", RecordingWorld)
    trial = next(trial for trial in map(draw, range(100)) if len(trial.faults) > 10)
    run_trial(trial)
    run_trial(loads(trial.dumps()))
    one, other = (list(map(decode_command, world.log)) for world in worlds)
    assert one == other


def test_every_fault_kind_has_an_injector() -> None:
    assert {*KINDS, *SCHEDULE_KINDS} == INJECTORS.keys()


QUICK = [bug for bug in BUGS if bug.name in ("21", "23", "25", "26", "27", "30")]
"""The others take longer: `python -m tests.simulators --engine --bugs`."""


@pytest.mark.parametrize(
    "bug", release_unless(QUICK, lambda bug: bug.name not in ("25", "27")), ids=lambda bug: bug.name
)
def test_a_planted_bug_of_the_engine_is_found(bug: Bug) -> None:
    seeds, _ = find_bug(bug, 1_000_000, 100)
    assert seeds


@pytest.mark.parametrize("line", ["engine._rejection = None", "yield from _consequences(engine.state)"])
def test_a_bug_in_merged_starts_is_found(line: str) -> None:
    bug = Bug("merged", "a merged start differs from a single one", "", (edit("engine.engine:_starts", line, "pass"),))
    with planted(bug):
        assert any("check_merged_starts" in run_trial(draw(seed)).text for seed in range(150))


def test_lowering_a_limit_below_current_usage_is_no_violation() -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(Plan("p", (Block("flow", "p", tuple(Node(name, RunAction("a")) for name in "ab")),)))
    driven.configure(kinds=(("run", 1),))
    driven.start(Plan("q", (Block("flow", "q", (Node("c", PythonAction("m:f")),)),)), "s")
    assert len(driven.attempts) == 3


@pytest.mark.slow
@pytest.mark.release
def test_failure_is_shrunk() -> None:
    bug = next(bug for bug in BUGS if bug.name == "25")
    with planted(bug):
        verdict = next(verdict for seed in range(1_000_000, 1_000_100) if (verdict := run_trial(draw(seed))).rule)
        small = shrink_trial(verdict, runs=100)
    assert small.rule == verdict.rule
    assert len(small.trial.dumps()) < len(verdict.trial.dumps())


def test_reference_model_detects_a_changed_join_rule(monkeypatch: pytest.MonkeyPatch) -> None:
    """The model is independent of the engine."""
    monkeypatch.setitem(joins.RULES, "none_failed", joins.RULES["all_done"])
    trials = (trial for trial in map(draw, range(1_000)) if trial.is_flat)
    assert any(verdict.rule for verdict in map(run_trial, trials))


def test_the_command_line(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--engine", "--seeds", "0:3", "--quiet"]) == 0
    assert main(["--engine", "--replay", "1"]) == 0
    assert "all invariants held" in capsys.readouterr().out
