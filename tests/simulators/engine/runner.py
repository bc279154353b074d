"""Execution of one engine trial, with additional invariants where members have regions and prices."""

from __future__ import annotations

import math
import traceback
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Final

from attrs import Factory, evolve, frozen
from msgspec.structs import replace

from graft.engine import Applied, Engine, Happened, StartAttempt, items, records
from graft.engine.commands import AnnounceLeader, AttemptSettled, Command, RegisterMember, decode_command
from graft.engine.records import HOUR_MS, MILLIONTHS, NONE, Step
from graft.ids import StepKey
from graft.sim.patches import patched
from graft.sim.rng import stream
from tests.simulators.engine import regions
from tests.simulators.engine.apps import faults as app_faults
from tests.simulators.engine.apps import streams
from tests.simulators.engine.apps.backlog import RECOVER, BacklogWorld
from tests.simulators.engine.apps.reclaims import ReclaimWorld
from tests.simulators.engine.apps.recoveries import RecoveryWorld
from tests.simulators.engine.apps.replicas import check_replicas
from tests.simulators.engine.apps.world import AppWorld, vacancy_ms
from tests.simulators.engine.harness import load, load_and_apply, store
from tests.simulators.engine.injectors import answer_all, heal, inject, start_run
from tests.simulators.engine.merged_starts import check_merged_starts
from tests.simulators.engine.outages import OutageWorld
from tests.simulators.engine.reference_model import FlatFlow
from tests.simulators.engine.trial import Trial
from tests.simulators.engine.world import EngineWorld, key_of

BLOB: Final = b'{"size":5000000,"sha256":"%b","kept":true}' % (b"a" * 64)

MAX_COMMANDS = 6000
ROUNDS = 60
REPLICA_INTERVAL = 4  # One trial with reclaims in this many is also applied to replicas that shelve runs.
BATCHES = (1, 2, 3, items.BATCH)  # generated maps have at most four items


class RankingWorld(EngineWorld):
    """A world in which each registration draws a region and a price, and some results are large."""

    def __init__(self, trial: Trial) -> None:
        super().__init__(trial)
        self._draws = stream(trial.seed, "ranking")
        self._regions: dict[StepKey, str] = {}  # of each task's latest result; "" if it was small
        self._meters: dict[StartAttempt, tuple[float, int, int]] = {}  # rate, wall time, engine time
        for member in "bc":
            self.register(member)
        self.apply(AnnounceLeader("b", **self.stamp()))

    def apply(self, command: Command) -> Applied:
        if isinstance(command, RegisterMember):
            region, price = self._draws.choice(("eu", "us")), self._draws.below(3) * MILLIONTHS
            command = replace(command, region=region, hourly_cost=price)
        elif isinstance(command, AttemptSettled):
            command = self._draw_result(command)
        applied = super().apply(command)
        self._check_charges(command, applied)
        for effect in applied.effects:
            if isinstance(effect, StartAttempt):
                self._start_meter(effect)
                self._check_choice(self.engine.state.steps[effect.key])
        return applied

    def _draw_result(self, command: AttemptSettled) -> AttemptSettled:
        s, key = self.engine.state, (command.run, command.scope, command.ordinal)
        step = s.steps.get(key)
        if step is None or not step.member or step.token != command.token or command.value != b"1":
            return command
        node = s.node_of(step)
        if node.expands or node.cache or node.effect == "once" or s.graph_of(s.scope_of(step)).role != "body":
            return command
        is_large = len(s.members) > 1 and self._draws.chance(600)
        self._regions[key] = s.members[step.member].region if is_large else ""
        return replace(command, value=BLOB) if is_large else command

    def _input_regions(self, step: Step) -> Counter[str] | None:
        """Count a top-level step's large inputs by region. Return None for the cases that are not modelled."""
        s = self.engine.state
        scope = s.scope_of(step)
        if scope.parent_scope != NONE or s.run_of(step).generation > 1:
            return None
        sources = [(step.run, step.scope, source) for source in s.graph_of(scope).need_sources[step.ordinal]]
        if not all(source in self._regions for source in sources):
            return None
        return Counter(self._regions[source] for source in sources)

    def _check_choice(self, step: Step) -> None:
        """Check that no member that still has a free slot is closer to the inputs, or as close and cheaper."""
        s, inputs = self.engine.state, self._input_regions(step)
        requirements, chosen = s.line_of(step).requirements, s.members[step.member]
        if inputs is None or requirements.needs or step.affinity:  # reservations and affinity take precedence
            return
        for id in s.placement.peek(requirements, s.members, s.meta.config).members:
            if s.ledger.has_slot(id, requirements.kind):
                rival = s.members[id]
                lead = inputs[chosen.region] - inputs[rival.region]
                assert lead >= 0, f"{id} is closer to the inputs of {step}"
                assert lead or chosen.hourly_cost <= rival.hourly_cost, f"{id} is cheaper for {step}"

    def _start_meter(self, attempt: StartAttempt) -> None:
        s = self.engine.state
        member, node = s.members[attempt.member], s.node_of(s.steps[attempt.key])
        demand = {"*": 1, node.kind: 1, **dict(node.resources)}
        share = max(demand.get(name, 0) / total for name, total in (*member.slots, *member.resources) if total)
        self._meters[attempt] = (member.hourly_cost / MILLIONTHS * share, s.meta.wall, s.meta.now)

    def _check_charges(self, command: Command, applied: Applied) -> None:
        """Check that an entry charges exactly the attempts that it ends."""
        meta, expected = self.engine.state.meta, defaultdict[int, float](float)
        for attempt in [attempt for attempt in self._meters if self.attempts.get(attempt.key) != attempt]:
            rate, wall, now = self._meters.pop(attempt)
            elapsed_ms = meta.wall - wall if isinstance(command, AttemptSettled) else meta.now - now
            expected[attempt.key[0]] += rate * elapsed_ms / HOUR_MS
        charged = {effect.run: effect.cost for effect in applied.effects if isinstance(effect, Happened)}
        for run in sorted({*charged, *expected}):
            assert math.isclose(charged.get(run, 0), expected[run]), f"charged {charged}, expected {expected}"


@frozen
class TrialResult:
    """The result of a trial. On failure, `text` is the traceback and `rule` identifies the failed check."""

    trial: Trial
    rule: str = ""
    text: str = ""
    commands: int = 0
    fired: Counter[str] = Factory(Counter)


def _make_world(trial: Trial) -> EngineWorld:
    if any(fault.kind == RECOVER for fault in trial.faults):
        return RecoveryWorld(trial)
    if trial.has_backlog:
        return BacklogWorld(trial)
    if trial.has_reclaims:
        return ReclaimWorld(trial)
    if trial.is_app:
        return AppWorld(trial)
    if any(fault.kind in regions.INJECTORS for fault in trial.faults):
        return regions.RegionWorld(trial, _start)
    if trial.has_outages:
        return OutageWorld(trial)
    return RankingWorld(trial) if trial.is_ranked else EngineWorld(trial)


def run_trial(trial: Trial) -> TrialResult:
    world = _make_world(trial)
    rule = text = ""
    batch = stream(trial.seed, "batch").choice(BATCHES)
    try:
        with patched([(items, "BATCH", batch), (records, "VACANCY_MS", vacancy_ms(trial))]):
            run_world(world)
            check_replay(world)
            if trial.has_backlog:
                faults = tuple(fault for fault in trial.faults if fault.kind != RECOVER)
                in_memory = AppWorld(evolve(trial, faults=faults))
                in_memory.check = False
                run_world(in_memory)
                check_replicas(in_memory.log, trial.seed)
            elif trial.has_reclaims and trial.seed % REPLICA_INTERVAL == 0:
                check_replicas(world.log, trial.seed)
    except Exception as error:
        rule, text = _failure_key(error), traceback.format_exc()
    return TrialResult(trial, rule, text, len(world.log), world.fired + world.lateness.seen)


def _failure_key(error: Exception) -> str:
    """Identify a failure by its type and location, ignoring the values in its message."""
    frames = traceback.extract_tb(error.__traceback__)
    return f"{type(error).__name__} in {frames[-1].name}:{frames[-1].line}"


def _start(world: EngineWorld) -> None:
    trial = world.trial
    world.register("a", labels=(("gpu", "a100"), ("zone", "eu")))
    if isinstance(world, AppWorld):
        app_faults.set_up(world)
    for fault in trial.faults:
        injector: Callable[..., None] = inject
        if fault.kind in streams.INJECTORS:
            injector = streams.inject
        elif fault.kind == RECOVER:
            injector = RecoveryWorld.recover
        elif trial.is_app:
            injector = app_faults.inject
        elif fault.kind in regions.INJECTORS:
            injector = regions.RegionWorld.inject
        world.call_later(fault.delay_us // 1000, injector, world, fault)
    start_run(world, trial.plan, "r", key_of(trial.plan.root.concurrency, stream(trial.seed, "key")))


def run_world(world: EngineWorld) -> None:
    """Run a new world's trial to completion, raising any invariant violation."""
    trial = world.trial
    _start(world)
    _run_until_idle(world)
    if trial.is_flat:
        check_rules(world)
    elif trial.faults or trial.noise or trial.is_app:
        heal(world)
        if isinstance(world, AppWorld):
            app_faults.heal(world)
        _run_until_idle(world)
    for _ in range(ROUNDS):
        if isinstance(world, BacklogWorld):
            world.wake_blocked()
        if isinstance(world, AppWorld):
            app_faults.check_progress(world)
        if not answer_all(world):
            break
        _run_until_idle(world)
    assert not world.engine.state.lanes, "a shelved run does not finish"
    unfinished = world.engine.state.live_runs()
    assert not unfinished, f"{unfinished[0]} does not finish although nothing blocks it"


def check_rules(world: EngineWorld) -> None:
    """Compare the step statuses with the reference model."""
    root, statuses = world.trial.plan.root, world.statuses()
    body = FlatFlow(root.nodes, fail_fast=root.fail_fast)
    finals = FlatFlow(root.finals, is_last=True)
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
    """Check that replaying the log gives the same state, with drains and reloads at different points.

    At one point, a burst of starts is also tried on copies of the state.
    """
    stored: dict[tuple[str, bytes], bytes] = {}
    engine, every = Engine(strict=True), world.trial.seed % 7 + 1
    commands = [decode_command(data) for data in world.log]
    rng = stream(world.trial.seed, "merged starts")
    burst_index = rng.between(1, len(commands))
    for index, command in enumerate(commands, start=1):
        load_and_apply(engine, stored, index, command)
        if index == burst_index:
            store(engine, stored)
            check_merged_starts(stored, commands[:index], rng)
        if index % every == 0:
            store(engine, stored)
            if index % 3 == 0:
                engine = load(stored, index)
    store(engine, stored)
    world.drain()
    assert stored == world.stored, "replaying the log gives a different state"
    assert engine.state_hash() == world.engine.state_hash(), "replaying the log gives a different hash"
