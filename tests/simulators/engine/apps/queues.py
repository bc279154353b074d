"""Pauses of named queues in the trials of an app, and the model that checks them."""

from __future__ import annotations

from collections import Counter
from typing import Final

from attrs import evolve

from graft.engine import Applied, Engine, StartAttempt
from graft.engine.commands import Command, PauseQueue
from graft.engine.records import Step
from graft.engine.state import State
from graft.plan import Node
from graft.plan.calls import is_function
from graft.plan.named_queues import DEFAULT_QUEUE
from graft.sim.faults import Fault
from graft.sim.rng import SplitMix, stream
from tests.simulators.engine.trial import Trial
from tests.simulators.engine.world import MS

MAIL: Final = "mail"
QUEUES: Final = (DEFAULT_QUEUE, MAIL)
MAX_PAUSES: Final = 3


def with_pauses(trial: Trial, span_ms: int) -> Trial:
    """In some seeds, move tasks to a second queue, and pause the queues."""
    rng = stream(trial.seed, "queues")
    if not rng.chance(300):
        return trial
    blocks = [evolve(block, nodes=tuple(_with_queue(node, rng) for node in block.nodes)) for block in trial.plan.blocks]
    pauses = [
        Fault("pause_queue", rng.below(span_ms // 2) * MS, seed=rng.u64() >> 32)
        for _ in range(rng.between(1, MAX_PAUSES))
    ]
    faults = sorted((*trial.faults, *pauses), key=lambda fault: fault.delay_us)
    return evolve(trial, plan=evolve(trial.plan, blocks=tuple(blocks)), faults=tuple(faults))


def _with_queue(node: Node, rng: SplitMix) -> Node:
    return evolve(node, queue=MAIL) if node.action.is_task and not is_function(node) and rng.chance(400) else node


class QueueModel:
    """The queues that the log has paused."""

    def __init__(self, fired: Counter[str]) -> None:
        self.paused: set[str] = set()
        self._fired = fired
        self._has_paused = False

    def observe(self, engine: Engine, command: Command, applied: Applied) -> None:
        """Check that no attempt starts in a paused queue, and that the census has counted every step."""
        if isinstance(command, PauseQueue):
            self._has_paused = True
            self.paused.discard(command.queue)
            if command.paused:
                self.paused.add(command.queue)
        if not self._has_paused:
            return
        state = engine.state
        assert {pause.queue for pause in state.queue_pauses.values()} == self.paused, "the pauses have changed"
        for effect in applied.effects:
            if isinstance(effect, StartAttempt) and not (step := state.steps[effect.key]).is_reclaimed:
                assert _queue_of(state, step) not in self.paused, f"{step} starts in a paused queue"

        slotless = [*state.queue, *(key for keys in state.placement.stranded.values() for key in keys)]
        waiting = Counter(_queue_of(state, state.steps[key]) for key in slotless if not state.runs[key[0]].paused)
        running = Counter(_queue_of(state, step) for step in state.steps.values() if step.member)
        expected = {name: (waiting[name], running[name]) for name in waiting + running if name}
        census = engine.queue_census()
        counted = {queue.name: (len(steps.waiting), len(steps.running)) for queue, steps in census.items()}
        assert counted == expected, f"the census has {counted} instead of {expected}"
        self._fired["held_by_pause"] += any(waiting[name] for name in self.paused)


def _queue_of(state: State, step: Step) -> str:
    """Return the queue of a step, or "" if it is a flow function or does not belong to the app."""
    node = state.node_of(step)
    if is_function(node) or not state.release_name(state.run_of(step)):
        return ""
    return node.queue or DEFAULT_QUEUE
