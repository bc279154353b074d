"""A model of the rates of concurrency keys, which sees attempts and events, but not the engine's accounting."""

from __future__ import annotations

from graft.engine import Applied, Happened
from graft.engine.effects import StartAttempt
from graft.engine.records import NONE
from graft.engine.state import State
from graft.plan import Concurrency

MAX_EVEN_RATE = 20  # per second; higher ones start in batches


class RateModel:
    """The earliest time of each key's next start. Retried and upgraded runs are not counted."""

    def __init__(self) -> None:
        self.checked = 0  # the starts that have followed another of their key
        self._started: set[object] = set()
        self._earliest: dict[str, float] = {}

    def observe(self, state: State, applied: Applied) -> None:
        for effect in applied.effects:
            if isinstance(effect, Happened):
                # After a forced failover, the first attempt of an uncertain step may repeat that of the old primary.
                self._started |= {(effect.run, *event[:2]) for event in effect.events if event[2] == "uncertain"}
            if isinstance(effect, StartAttempt):
                run = state.runs[effect.key[0]]
                step = state.steps[effect.key]
                if run.revision != 1:
                    continue
                if state.plans[run.plan].blocks[0].is_async:
                    self._start(state, run.no, run.concurrency_key, state.plans[run.plan].plan.root.concurrency)
                self._start(state, effect.key, step.concurrency_key, state.node_of(step).concurrency)
            elif isinstance(effect, Happened) and any(event[:3] == (0, NONE, "running") for event in effect.events):
                run = state.runs.get(effect.run) or state.shelf.unwritten[effect.run].run
                if run.revision == 1 and not state.plans[run.plan].blocks[0].is_async:
                    self._start(state, run.no, run.concurrency_key, state.plans[run.plan].plan.root.concurrency)

    def _start(self, state: State, owner: object, key: str, policy: Concurrency | None) -> None:
        if owner in self._started or not key or policy is None or policy.rate is None:
            return
        self._started.add(owner)
        count, per_ms = policy.rate
        if 1000 * count <= MAX_EVEN_RATE * per_ms:
            self.checked += key in self._earliest
            early_ms = self._earliest.get(key, 0) - state.meta.wall
            assert early_ms <= 0, f"{owner} has started {early_ms} ms too early for the rate of {key}"
            self._earliest[key] = state.meta.wall + per_ms / count
