"""Capacity planning: replay of a recorded workload on the real scheduler with a different cluster size.

Runs arrive at their recorded times, and the engine schedules them with its slots, pools, priorities and concurrency
keys. Step durations and the outcomes of conditions, maps and loops come from the recording, so no step results and no
Raft cluster are needed.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from heapq import heappop, heappush
from itertools import count
from typing import Final

from attrs import evolve, field, frozen
from msgspec.structs import replace

from graft.engine import CancelAttempt, Decide, Effect, Engine, Happened, RunEnded, StartAttempt
from graft.engine.commands import (
    RULES,
    AnswerWait,
    AttemptSettled,
    Command,
    Decided,
    Decision,
    RegisterMember,
    RegisterPlan,
    ResolveStep,
    StartRun,
    TimersDue,
)
from graft.engine.driver.state.loader import Loader
from graft.engine.driver.state.map_items import encode_items
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.graph import constant_key, constant_priority
from graft.engine.records import HOUR_MS, MILLIONTHS, NONE
from graft.ids import StepKey
from graft.plan import ErrorRecord, Node, Plan, Retry, encode, plan_hash
from graft.plan.actions import WaitAction
from graft.raft.driver.overlay import Overlay
from graft.reasons import parse_reason
from graft.sim.flow.cluster import ClusterSetup, required_capacities
from graft.statuses import BAD, NO_ANSWER, OutcomeStatus
from graft.storage.memory import MemoryStore

UNLIMITED: Final = 1 << 62  # of each resource, since a workload does not record machine sizes
TRUE: Final = b"true"  # a placeholder result
FALSE: Final = b"false"  # a check's result when its step had no effect


@frozen
class WorkloadAttempt:
    """A recorded attempt.

    `took_ms` is None if it ran until cancelled. `waits_ms` is the time until the next attempt or manual resolution.
    """

    took_ms: int | None
    status: OutcomeStatus = "succeeded"
    error: str = ""
    waits_ms: int = 0


@frozen
class WorkloadStep:
    """A recorded step.

    `took_ms` includes waiting. `inside` names its items or iterations, and `adds` is the plan of any added nodes.
    """

    status: str
    took_ms: int = 0
    attempts: tuple[WorkloadAttempt, ...] = ()
    inside: tuple[str, ...] = ()
    adds: str = ""
    cost: float = 0.0


@frozen
class WorkloadRun:
    """A recorded run with its plan hash, concurrency key, and wall times in milliseconds."""

    run: str
    plan: str
    arrived_at: int
    ended_at: int
    key: str = ""
    steps: Mapping[str, WorkloadStep] = field(factory=dict, hash=False)
    cost: float = 0.0


@frozen
class Load:
    """The number of running attempts and queued steps from `at_ms` on."""

    at_ms: int
    running: int
    waiting: int


@frozen
class WorkloadCost:
    """The cost of a simulated workload.

    Attributes:
        members: The cost of all members over the makespan, busy or idle.
        jobs: The cost of external jobs, as recorded.
        runs: What the runs were charged: their share of the members, and their jobs.
        recorded: What the recorded runs were charged.
    """

    members: float
    jobs: float
    runs: float
    recorded: float


@frozen(eq=False)
class CapacityResult:
    """The result of a capacity simulation, with times in milliseconds.

    Attributes:
        waits: The queueing time of each attempt.
        took: The time from arrival to completion of each run.
        busy: The total slot time, by node kind.
        refused: The number of runs rejected by their flow's `concurrency` limit.
    """

    makespan: int
    waits: Sequence[int]
    took: Sequence[int]
    busy: Mapping[str, int]
    load: Sequence[Load]
    refused: int
    unfinished: int
    cost: WorkloadCost


class CapacitySimulation:
    """A single-use simulation of a workload. `plans` is keyed by the hashes in the recorded runs."""

    def __init__(
        self, plans: Mapping[str, Plan], runs: Sequence[WorkloadRun], setup: ClusterSetup, hourly_cost: float = 0.0
    ) -> None:
        self._cluster_hourly_cost = hourly_cost * len(setup.members)
        self._job_cost = self._run_cost = 0.0
        self._plans = plans
        self._by_id: dict[str, WorkloadRun] = {}
        for run in sorted(runs, key=lambda run: (run.arrived_at, run.run)):
            # A user can copy lines to add load.
            id = f"{run.run}~{len(self._by_id)}" if run.run in self._by_id else run.run
            self._by_id[id] = evolve(run, run=id)
        self._runs = list(self._by_id.values())
        self._engine = Engine(strict=True)
        self._view = StateView(MemoryStore(), Overlay())
        self._loading = Loader(self._engine, self._view)
        self._paths = Values(self._engine, self._view).paths
        self._now, self._start_ms = 0, self._runs[0].arrived_at if runs else 0
        self._index, self._serial = count(1), count()
        self._due: list[tuple[int, int, Callable[[], None]]] = []
        self._pending = deque[Command]()  # commands to apply at the current time
        self._started: dict[int, WorkloadRun] = {}  # by run number
        self._running: dict[tuple[StepKey, int], tuple[str, int]] = {}  # node kind and start time
        self._tries = Counter[StepKey]()
        self._queued: dict[StepKey, int] = {}  # the time of queueing
        self._waits: list[int] = []
        self._durations: dict[int, int] = {}
        self._unplaceable = set[int]()  # runs cut short by affinity rules, which count as unfinished
        self._busy = Counter[str]()
        self._load: list[Load] = []
        self._last = 0  # the last time that a run or attempt finished
        for id, capacity in required_capacities(plans.values(), setup).items():
            labels = tuple(sorted(capacity.labels.items()))
            resources = tuple((name, UNLIMITED) for name in sorted(capacity.resources))
            member = RegisterMember(
                id, 1, capacity.slots, labels=labels, version=capacity.version, rules=RULES, resources=resources
            )
            self._pending.append(
                replace(
                    member,
                    zone=capacity.zone,
                    executors=capacity.executors,
                    hourly_cost=round(hourly_cost * MILLIONTHS),
                )
            )

    def simulate(self) -> CapacityResult:
        hashes = {old: self._register(plan) for old, plan in self._plans.items()}
        for run in self._runs:
            start = StartRun(run.run, hashes[run.plan], b"{}", "/", key=run.key)
            self._after(run.arrived_at - self._start_ms, partial(self._pending.append, start))
        self._apply_pending()
        while self._step():
            self._apply_pending()
        durations = [took for run, took in self._durations.items() if run not in self._unplaceable]
        return CapacityResult(
            makespan=self._last,
            waits=self._waits,
            took=durations,
            busy=self._busy,
            load=self._load,
            refused=len(self._runs) - len(self._started),
            unfinished=len(self._started) - len(durations),
            cost=WorkloadCost(
                members=self._cluster_hourly_cost * self._last / HOUR_MS,
                jobs=self._job_cost,
                runs=self._run_cost + self._job_cost,
                recorded=sum(run.cost for run in self._runs),
            ),
        )

    def _register(self, plan: Plan) -> str:
        """Register a plan without its hooks, which are recorded as separate runs."""
        plan = evolve(plan, hooks=())
        self._pending.append(RegisterPlan(encode(plan)))
        return plan_hash(plan)

    # Time

    def _after(self, delay_ms: int, call: Callable[[], None]) -> None:
        heappush(self._due, (self._now + delay_ms, next(self._serial), call))

    def _step(self) -> bool:
        """Advance to the next event. Return False if there is none."""
        state = self._engine.state
        timers = [when for when, *_ in state.timers[:1]] + [when - self._start_ms for when, *_ in state.wakes[:1]]
        if self._due and all(self._due[0][0] <= when for when in timers):
            self._now, _, call = heappop(self._due)
            call()
        elif timers:
            self._now = max(self._now, min(timers))
            self._pending.append(TimersDue())
        else:
            for key, token in list(self._running):  # cancelled in the recording, but not here
                self._settle(key, token, WorkloadAttempt(0))
            return bool(self._pending)
        return True

    def _apply_pending(self) -> None:
        while self._pending:
            command = replace(self._pending.popleft(), now=self._now, wall=self._start_ms + self._now)
            if isinstance(command, AttemptSettled):
                # A workload lacks the cluster's default policy, but has the attempts and delays that it caused.
                recorded = self._recorded((command.run, command.scope, command.ordinal)).attempts
                attempts = 1 + sum(bool(attempt.waits_ms) for attempt in recorded)
                self._engine.state.default_retry = Retry(attempts=attempts, initial_ms=0) if attempts > 1 else None
            applied = self._loading.apply(next(self._index), command)
            self._view.stage(self._engine.drain())
            if isinstance(command, StartRun) and applied.refused is None:
                self._started[applied.result] = self._by_id[command.run_id]
            for effect in applied.effects:
                self._handle_effect(effect)
        load = Load(self._now, len(self._running), len(self._queued))
        if not self._load or evolve(self._load[-1], at_ms=self._now) != load:
            self._load.append(load)

    # Engine effects

    def _handle_effect(self, effect: Effect) -> None:
        match effect:
            case StartAttempt(key, token):
                self._start_attempt(key, token)
            case CancelAttempt(key, token):
                self._settle(key, token, WorkloadAttempt(0, "cancelled"))
            case Decide(key, generation, level) if key[:2] in self._engine.state.scopes:
                # The command that requests a decision may also finish the run, which makes the request obsolete.
                self._pending.append(Decided(key[0], generation, (self._decision(key, level),)))
            case Happened():
                self._run_cost += effect.cost
                for scope, ordinal, status, reason, _ in effect.events:
                    if status == "failed" and parse_reason(reason).kind == "unplaceable":
                        self._unplaceable.add(effect.run)
                    if status in ("queued", "ready"):
                        self._queued.setdefault((effect.run, scope, ordinal), self._now)
                    else:
                        self._queued.pop((effect.run, scope, ordinal), None)
                    if status in ("waiting", "uncertain"):
                        self._resolve_later((effect.run, scope, ordinal))
            case RunEnded():
                self._last = self._now
                self._durations[effect.run] = self._now + self._start_ms - self._started[effect.run].arrived_at

    def _resolve_later(self, key: StepKey) -> None:
        """Resolve a parked or uncertain step after the recorded delay. It took effect unless more attempts follow."""
        state = self._engine.state
        step = state.steps.get(key)
        if step is None or state.is_open(step) or not (step.status == "uncertain" or state.is_parked(step)):
            return
        recorded, tries = self._recorded(key), self._tries[key]
        took_effect = tries >= len(recorded.attempts)
        if not took_effect or recorded.status == "succeeded":
            waits = recorded.attempts[min(tries, len(recorded.attempts)) - 1].waits_ms if recorded.attempts else 0
            self._after(
                waits, partial(self._pending.append, ResolveStep(*key, took_effect, TRUE if took_effect else None))
            )

    def _result(self, key: StepKey) -> bytes:
        """Return a placeholder result. A check is positive unless its step has more attempts.

        An unrecorded check is inconclusive, because the step's recorded wait already includes it.
        """
        state = self._engine.state
        if state.graph_of(state.scopes[key[:2]]).role != "check":
            return TRUE
        if self._paths.path(*key) not in self._started[key[0]].steps:
            return b"null"
        subject = self._paths.subject(*key)
        return FALSE if self._tries[subject] < len(self._recorded(subject).attempts) else TRUE

    def _start_attempt(self, key: StepKey, token: int) -> None:
        node = self._engine.state.node_of(self._engine.state.steps[key])
        kind = "" if node.executor else node.kind  # a job takes no slot
        self._waits.append(self._now - self._queued.pop(key, self._now))
        self._running[key, token] = (kind, self._now)
        attempts = self._recorded(key).attempts or (WorkloadAttempt(0),)
        attempt = attempts[min(self._tries[key], len(attempts) - 1)]
        self._tries[key] += 1
        if node.executor:
            self._job_cost += self._recorded(key).cost / len(attempts)
        if attempt.took_ms is not None:
            self._after(attempt.took_ms, partial(self._settle, key, token, attempt))

    def _settle(self, key: StepKey, token: int, attempt: WorkloadAttempt) -> None:
        if (key, token) not in self._running:
            return
        kind, since = self._running.pop((key, token))
        if kind:
            self._busy[kind] += self._now - since
        self._last = self._now
        adds, is_ok = self._recorded(key).adds, attempt.status == "succeeded"
        command = AttemptSettled(
            *key,
            token=token,
            status=attempt.status,
            value=self._result(key) if is_ok else None,
            error=ErrorRecord(attempt.error, "") if attempt.error else None,
            retry_after_ms=attempt.waits_ms or None,
            adds=adds.encode() if adds and is_ok else None,
        )
        self._pending.append(command)

    def _recorded(self, key: StepKey) -> WorkloadStep:
        """Return a step's recording, defaulting to an instant success."""
        return self._started[key[0]].steps.get(self._paths.path(*key), WorkloadStep("succeeded"))

    def _decision(self, key: StepKey, level: int) -> Decision:
        """Reconstruct the recorded decision for a step or for the end of a scope."""
        run, no, ordinal = key
        scope, step = self._engine.state.scopes[run, no], self._recorded(key)
        if ordinal == NONE:
            if scope.node == NONE:
                return Decision(no, NONE, "outputs", data=b"{}")
            if scope.created < min(scope.total, len(step.inside)):
                return Decision(no, NONE, "again", number=scope.created)
            if step.status in BAD:
                return Decision(no, NONE, "again", number=scope.created, error=ErrorRecord("failed", ""))
            return Decision(no, NONE, "done", number=scope.created)
        node = self._paths.node(scope, ordinal)
        if level == 0 and step.status == "skipped":
            return Decision(no, ordinal, "skip")
        if level == 0 and node.for_each is not None:
            data, total = encode_items([None] * len(step.inside), list(step.inside))
            return Decision(no, ordinal, "items", data=data, number=total)
        if node.layer(level) == "loop":
            return Decision(no, ordinal, "go", priority=constant_priority(node))
        match node.kind:
            case "value":
                return Decision(no, ordinal, "value", data=TRUE)
            case "sleep" | "until":
                return Decision(no, ordinal, "sleep", number=step.took_ms)
            case "wait":
                return self._decide_wait(key, step, node)
            case "fail":
                return Decision(no, ordinal, "fail", error=ErrorRecord("failed", ""))
        opened = Decision(no, ordinal, "params", data=b"{}") if node.kind == "flow" else Decision(no, ordinal, "go")
        return replace(opened, priority=constant_priority(node), key=self._key_of(key, node))

    def _key_of(self, step: StepKey, node: Node) -> str:
        """Return a node's concurrency key. Computed keys are not recorded, so they are assumed to be unique."""
        if node.concurrency is None:
            return ""
        tree = node.concurrency.key
        return constant_key(node.concurrency) if tree is None or tree[0] == "const" else "/".join(map(str, step))

    def _decide_wait(self, key: StepKey, step: WorkloadStep, node: Node) -> Decision:
        """Schedule the recorded answer to a wait. Without one, the engine times the step out."""
        assert isinstance(node.action, WaitAction), f"{node.name} is not a wait step"
        if step.status in ("succeeded", "failed"):
            value = TRUE if step.status == "succeeded" else None
            answer = AnswerWait(key[0], self._paths.path(*key), key[1], key[2], node.action.signal, value)
            self._after(step.took_ms, partial(self._pending.append, answer))
        elif self._engine.state.steps[key].reason == NO_ANSWER:
            return Decision(key[1], key[2], "value", data=TRUE)
        return Decision(key[1], key[2], "wait", data=TRUE)
