"""A model of the rates of concurrency keys, which sees attempts and events, but not the engine's accounting."""

from __future__ import annotations

from graft.engine import Applied, Happened
from graft.engine.effects import StartAttempt
from graft.engine.records import NONE, Run
from graft.engine.replay_rules import GATE_RULES
from graft.engine.scheduler.key_limits import called_flow
from graft.engine.state import State
from graft.plan import Concurrency
from graft.plan.apps import NO_WORKER
from graft.statuses import DIRECTORY_WAIT, FINAL

MAX_EVEN_RATE = 20  # per second; higher ones start in batches


class RateModel:
    """The latest start of each key. Retried and upgraded runs, whose rates may differ, are not counted."""

    def __init__(self) -> None:
        self.checked = 0  # the starts that have followed another of their key
        self._started: set[object] = set()
        self._latest: dict[str, tuple[object, int]] = {}
        self._intervals: dict[str, float] = {}  # the shortest that each key has had

    def observe(self, state: State, applied: Applied) -> None:
        if state.meta.rules < GATE_RULES:
            return
        changes = [effect for effect in applied.effects if isinstance(effect, Happened)]
        events = [(change.run, event) for change in changes for event in change.events]
        unstarted = {(run, *event[:2]) for run, event in events if event[3].startswith((NO_WORKER, DIRECTORY_WAIT))}
        self._latest = {key: start for key, start in self._latest.items() if start[0] not in unstarted}
        for change in changes:
            run = state.runs.get(change.run) or state.shelf.unwritten[change.run].run
            self._note_rates(state, run, change)
            if any(event[:3] == (0, NONE, "running") for event in change.events) and run.no not in self._started:
                self._started.add(run.no)
                if run.revision == 1:
                    self._start(state, run.no, run.concurrency_key, state.plans[run.plan].plan.root.concurrency)
        for effect in applied.effects:
            if not isinstance(effect, StartAttempt) or state.runs[effect.key[0]].revision != 1:
                continue
            step = state.steps[effect.key]
            policy = state.node_of(step).concurrency
            is_first = effect.key not in self._started
            self._started.add(effect.key)
            # A reclaim or the handover of a job starts nothing.
            is_repeat = not (is_first or step.is_reclaimed or step.job)
            if policy is not None and (is_first or (is_repeat and policy.when_full == "queue")):
                self._start(state, effect.key, step.concurrency_key, policy)

    def _note_rates(self, state: State, run: Run, change: Happened) -> None:
        """Note the rates with which a run and its changed steps may have asked for their keys."""
        policies = [(run.concurrency_key, state.plans[run.plan].plan.root.concurrency)]
        for event in change.events:
            step = state.steps.get((run.no, *event[:2]))
            if step is not None and step.concurrency_key and step.status not in FINAL:
                declaration = called_flow(state, step).block if step.is_flow_key else state.node_of(step)
                policies.append((step.concurrency_key, declaration.concurrency))
        for key, policy in policies:
            if policy is not None and policy.rate is not None:
                count, per_ms = policy.rate
                is_even = 1000 * count <= MAX_EVEN_RATE * per_ms and not run.previous_plans
                self._intervals[key] = min(per_ms / count if is_even else 0, self._intervals.get(key, per_ms))

    def _start(self, state: State, owner: object, key: str, policy: Concurrency | None) -> None:
        if not key or policy is None or policy.rate is None:
            return
        if key in self._latest:
            self.checked += 1
            early_ms = self._latest[key][1] + self._intervals.get(key, 0) - state.meta.wall
            assert early_ms <= 0, f"{owner} has started {early_ms} ms too early for the rate of {key}"
        self._latest[key] = (owner, state.meta.wall)
