"""Region loss and failover in the engine simulator.

A forced failover needs two histories. Trials are deterministic, so the world at the time of the fault serves as the
lagging standby, and a second run of the trial that continues past that time is the old primary. What only the primary
did is the lost log tail, of which the engine under test knows nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import evolve

from graft.engine import Applied, StartAttempt
from graft.engine.commands import Command, ForceFailover, ResumeFirings, SetStandbys
from graft.engine.state import State
from graft.ids import StepKey
from graft.plan import Node
from graft.sim.faults import Fault
from graft.sim.rng import SplitMix, stream
from graft.statuses import MAY_BE_UNDONE
from tests.simulators.engine.effects import EffectModel, Position
from tests.simulators.engine.injectors import EVERYTHING
from tests.simulators.engine.trial import Trial, draw
from tests.simulators.engine.world import MS, EngineWorld

FORCED: Final = "forced_failover"
REVIEW_MS: Final = 500  # until an operator unpauses a suspect saga


class FailoverEffects(EffectModel):
    """An effect model that also knows the `once` effects of lost log tails. `lost` holds their node names."""

    def __init__(self) -> None:
        super().__init__()
        self.lost: dict[Position, str] = {}
        self.hooks: dict[int, tuple[int, str]] = {}  # the caller and the name of each hook run
        self.lost_hooks: dict[tuple[int, str], dict[Position, str]] = {}  # positions without the run

    def begin(self, state: State, key: StepKey) -> None:
        super().begin(state, key)
        run, node = state.runs[key[0]], state.node_of(state.steps[key])
        if run.caller:
            self.hooks[run.no] = (run.caller, run.name)
        is_repeat = node.effect == "once" and self.lost.get(self._position(state, key)) == node.name
        assert not is_repeat, f"the `once` step {node.name} repeats an effect of the old primary"

    def forget(self, position: Position) -> None:
        super().forget(position)
        self.lost = {other: name for other, name in self.lost.items() if other[: len(position)] != position}

    def inherit(self, primary: FailoverEffects, next_run: int) -> None:
        """Record the primary's `once` effects in the runs below `next_run` and in their hooks."""
        for position, node in primary.uncompensated.items():
            hook = primary.hooks.get(position[0])
            if node.effect == "once" and position[0] < next_run:
                self.lost[position] = node.name
            elif node.effect == "once" and hook is not None and hook[0] < next_run:
                self.lost_hooks.setdefault(hook, {})[position[1:]] = node.name

    def note_runs(self, state: State, first: int) -> None:
        """Match new hook runs, numbered from `first`, to those that the old primary ran under other numbers."""
        for run in state.runs.values():
            if run.no >= first:
                effects = self.lost_hooks.pop((run.caller, run.name), {})
                self.lost |= {(run.no, *position): name for position, name in effects.items()}


class RegionWorld(EngineWorld):
    """A world that supports region faults. `start` schedules a new world's first run and its faults."""

    effects: FailoverEffects

    def __init__(self, trial: Trial, start: Callable[[EngineWorld], None]) -> None:
        super().__init__(trial)
        self.effects, self._start = FailoverEffects(), start
        self._highest_token = self._lost_token = 0
        self._standbys: dict[str, int] = {}  # incarnations
        self._reviews: set[tuple[int, int, int]] = set()

    def apply(self, command: Command) -> Applied:
        next_run = self.engine.state.meta.next_run
        applied = super().apply(command)
        self.effects.note_runs(self.engine.state, next_run)
        for effect in applied.effects:
            if isinstance(effect, StartAttempt):
                assert effect.token > self._lost_token, f"{effect} does not fence the old primary's attempts"
                assert self._standbys.get(effect.member) != effect.incarnation, f"{effect} runs on a standby"
                self._highest_token = max(self._highest_token, effect.token)
                if effect.key[0] >= next_run:  # its lost effects were not matched yet
                    self.effects.begin(self.engine.state, effect.key)
        for run in self.engine.state.runs.values():
            if run.pause_note == MAY_BE_UNDONE and (run.no, run.generation, run.paused_at) not in self._reviews:
                self._reviews.add((run.no, run.generation, run.paused_at))
                self.call_later(REVIEW_MS, self.unpause, run.no, run.paused_at)
        return applied

    def inject(self, fault: Fault) -> None:
        self.fired[fault.kind] += 1
        INJECTORS[fault.kind](self, fault, fault.rng())

    def lose_region(self, fault: Fault, rng: SplitMix) -> None:
        """Lose the leader together with all current workers."""
        self.crashed.update(self.incarnations.values())
        self.reload()
        self.take_over()
        lost = sorted(self.incarnations)
        self._add_region(rng)
        for member in lost:
            self.down(member)

    def fail_over(self, fault: Fault, rng: SplitMix) -> None:
        """Turn all current members into standbys, which must not disturb their attempts."""
        cancels = len(self.cancels)
        self._standbys = dict(self.incarnations)
        self.apply(SetStandbys(tuple(sorted(self._standbys)), **self.stamp()))
        assert len(self.cancels) == cancels, "a planned failover cancelled an attempt"
        self.reload()
        self.take_over()
        self._add_region(rng)

    def force_failover(self, fault: Fault, rng: SplitMix) -> None:
        primary = self._run_primary(fault, lag_ms=rng.choice((20, 300, 5_000)))
        self.effects.inherit(primary.effects, self.engine.state.meta.next_run)
        self.fired["lost_effects"] += len(self.effects.lost.keys() - self.effects.uncompensated.keys())
        self._highest_token = self._lost_token = primary._highest_token
        self.reload()
        self._stop_members()
        assert self.apply(ForceFailover(**self.stamp())).refused is None
        assert all(schedule.paused for schedule in self.engine.state.schedules.values()), "a schedule is not paused"
        self.reload()
        self.take_over()
        self._add_region(rng)
        self.call_later(rng.below(2_000), lambda: self.apply(ResumeFirings(**self.stamp())))

    def _run_primary(self, fault: Fault, lag_ms: int) -> RegionWorld:
        """Rerun the trial until `lag_ms` after the fault, without this or any later forced failover."""
        faults = tuple(other for other in self.trial.faults if other.kind != FORCED or other.delay_us < fault.delay_us)
        primary = RegionWorld(evolve(self.trial, faults=faults), self._start)
        primary.check = False
        self._start(primary)
        primary.heap.run_until(self.heap.now_us + lag_ms * MS)
        assert primary.log[: len(self.log)] == self.log, "the standby's log is not a prefix of the primary's"
        primary._stop_members()
        return primary

    def _stop_members(self) -> None:
        self.crashed.update(self.incarnations.values())
        for member in sorted(self.incarnations):
            self._lose(member)

    def _add_region(self, rng: SplitMix) -> None:
        region = f"region-{self.incarnation}"
        for number in range(rng.between(1, 2)):
            self.register(f"{region}-{number}", None, region=region, **EVERYTHING)


INJECTORS: Final = {
    "region_loss": RegionWorld.lose_region,
    "failover": RegionWorld.fail_over,
    FORCED: RegionWorld.force_failover,
}


def draw_regional(seed: int) -> Trial:
    """Draw a seed's ordinary trial, then add region faults and more `once` steps."""
    trial, rng = draw(seed), stream(seed, "regions")

    def with_once(nodes: tuple[Node, ...]) -> tuple[Node, ...]:
        return tuple(evolve(node, effect="once") if _can_be_once(node) and rng.chance(400) else node for node in nodes)

    plan = trial.plan
    blocks = tuple(evolve(block, nodes=with_once(block.nodes), finals=with_once(block.finals)) for block in plan.blocks)
    times_ms = rng.sample(range(rng.choice((50, 500, 4_000))), rng.between(1, 3))
    added = [Fault(rng.choice((*INJECTORS, FORCED)), at_ms * MS, seed=rng.u64() >> 32) for at_ms in times_ms]
    faults = tuple(sorted((*trial.faults, *added), key=lambda fault: fault.delay_us))
    return evolve(trial, plan=evolve(plan, blocks=blocks, hooks=with_once(plan.hooks)), faults=faults, is_flat=False)


def _can_be_once(node: Node) -> bool:
    return node.action.is_task and node.retry is None and node.cache is None
