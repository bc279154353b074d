"""Workers and releases in the engine simulator, and the planted bugs that its checks must find."""

from collections import Counter

import pytest

from graft.plan.apps import NO_WORKER, REPLAY, WORKER_LEFT
from graft.statuses import LOST_MEMBER
from tests.simulators.__main__ import main
from tests.simulators.engine.apps.faults import INJECTORS, draw_app
from tests.simulators.engine.apps.world import AppWorld
from tests.simulators.engine.bugs import APP_BUGS, find_bug
from tests.simulators.engine.runner import run_trial, run_world
from tests.simulators.engine.trial import loads
from tests.support.matrices import release_unless, seed_sweep

SITUATIONS = {
    NO_WORKER,
    WORKER_LEFT,
    LOST_MEMBER,
    REPLAY,
    "activation",
    "moved",
    "promoted",
    "ramped",
    "abandoned",
    "withdrawn",
    "late_effects",
    "confirmed",
    "unclaimed",
    "held_by_pause",
    "put_customer",
    "fire_customer",
    "remove_customer",
    "trigger_customer",
    "redone_finished",
    "redone_unfinished",
}


@pytest.mark.slow
@seed_sweep(25, 500)
def test_apps_survive_the_faults_of_workers_releases_and_members(seeds):
    fired = Counter()
    for seed in seeds:
        result = run_trial(draw_app(seed))
        assert not result.rule, f"python -m tests.simulators --engine --apps --shrink {seed}\n{result.text}"
        fired += result.fired
    assert fired.keys() >= {*INJECTORS, *SITUATIONS, "die", "reload", "retry", "cancel_step", "pause"}


@pytest.mark.slow
@pytest.mark.parametrize(
    "bug", release_unless(APP_BUGS, lambda bug: bug.name in ("34", "35", "36")), ids=lambda bug: bug.name
)
@pytest.mark.release
def test_a_planted_bug_is_found(bug):
    seeds, rule = find_bug(bug, 1_000_000, 1000)
    assert seeds
    assert rule.startswith("AssertionError")


def test_a_saved_trial_replays_exactly():
    trial = draw_app(3)
    original = AppWorld(trial)
    replayed = AppWorld(loads(trial.dumps()))
    run_world(original)
    run_world(replayed)
    assert replayed.trial.is_app
    assert original.log == replayed.log


def test_the_command_line(capsys):
    assert main(["--engine", "--apps", "--replay", "1"]) == 0
    assert '"is_app":true' in capsys.readouterr().out
