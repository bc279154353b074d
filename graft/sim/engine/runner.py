"""Execution of one engine trial."""

from __future__ import annotations

import traceback
from collections import Counter

from attrs import Factory, frozen

from graft.engine import Engine, items
from graft.engine.commands import decode_command
from graft.sim.engine import regions
from graft.sim.engine.harness import load, load_and_apply, store
from graft.sim.engine.injectors import answer_all, heal, inject, start_run
from graft.sim.engine.ranking_world import RankingWorld
from graft.sim.engine.reference_model import FlatFlow
from graft.sim.engine.trial import Trial
from graft.sim.engine.world import EngineWorld, key_of
from graft.sim.patches import patched
from graft.sim.rng import stream

MAX_COMMANDS = 6000
ROUNDS = 60
BATCHES = (1, 2, 3, items.BATCH)  # generated maps have at most four items


@frozen
class TrialResult:
    """The result of a trial. On failure, `text` is the traceback and `rule` identifies the failed check."""

    trial: Trial
    rule: str = ""
    text: str = ""
    commands: int = 0
    fired: Counter[str] = Factory(Counter)


def _make_world(trial: Trial) -> EngineWorld:
    if any(fault.kind in regions.INJECTORS for fault in trial.faults):
        return regions.RegionWorld(trial, _start)
    return RankingWorld(trial) if trial.is_ranked else EngineWorld(trial)


def run_trial(trial: Trial) -> TrialResult:
    world = _make_world(trial)
    rule = text = ""
    try:
        with patched([(items, "BATCH", stream(trial.seed, "batch").choice(BATCHES))]):
            run_world(world)
            check_replay(world)
    except Exception as error:
        rule, text = _failure_key(error), traceback.format_exc()
    return TrialResult(trial, rule, text, len(world.log), world.fired)


def _failure_key(error: Exception) -> str:
    """Identify a failure by its type and location, ignoring the values in its message."""
    frames = traceback.extract_tb(error.__traceback__)
    return f"{type(error).__name__} in {frames[-1].name}:{frames[-1].line}"


def _start(world: EngineWorld) -> None:
    trial = world.trial
    world.register("a", labels=(("gpu", "a100"), ("zone", "eu")))
    for fault in trial.faults:
        injector = regions.RegionWorld.inject if fault.kind in regions.INJECTORS else inject
        world.call_later(fault.delay_us // 1000, injector, world, fault)
    start_run(world, trial.plan, "r", key_of(trial.plan.root.concurrency, stream(trial.seed, "key")))


def run_world(world: EngineWorld) -> None:
    """Run a new world's trial to completion, raising any invariant violation."""
    trial = world.trial
    _start(world)
    _run_until_idle(world)
    if trial.is_flat:
        check_rules(world)
    elif trial.faults or trial.noise:
        heal(world)
        _run_until_idle(world)
    for _ in range(ROUNDS):
        if not answer_all(world):
            break
        _run_until_idle(world)
    unfinished = world.engine.state.live_runs()
    assert not unfinished, f"{unfinished[0]} does not finish although nothing blocks it"


def check_rules(world: EngineWorld) -> None:
    """Compare the step statuses with the reference model."""
    root, statuses = world.trial.plan.root, world.statuses()
    body, finals = FlatFlow(root.nodes), FlatFlow(root.finals, is_last=True)
    for flow in (body, finals):
        flow.evaluate(end for end in world.ends if end[0] in flow.nodes)
        actual = {name: statuses.get(name, "cancelled") for name in flow.nodes}
        assert flow.agrees_with(actual), f"expected {flow.status}, got {actual}"
    outcome = finals.outcome if body.outcome == "succeeded" else body.outcome
    assert world.ended == {"r": outcome}, f"expected the outcome {outcome}, got {world.ended}"


def _run_until_idle(world: EngineWorld) -> None:
    while world.heap.step():
        assert len(world.log) < MAX_COMMANDS, "the command limit was reached"


def check_replay(world: EngineWorld) -> None:
    """Check that replaying the log gives the same state, with drains and reloads at different points."""
    stored: dict[tuple[str, bytes], bytes] = {}
    engine, every = Engine(strict=True), world.trial.seed % 7 + 1
    for index, data in enumerate(world.log, start=1):
        load_and_apply(engine, stored, index, decode_command(data))
        if index % every == 0:
            store(engine, stored)
            if index % 3 == 0:
                engine = load(stored, index)
    store(engine, stored)
    world.drain()
    assert stored == world.stored, "replaying the log gives a different state"
    assert engine.state_hash() == world.engine.state_hash(), "replaying the log gives a different hash"
