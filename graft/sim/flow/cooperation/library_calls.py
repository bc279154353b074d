"""The starts and signals that tasks and mocks make with the library, as opposed to those that flows make in steps.

The simulation stands still while such code runs, so a call cannot wait for its commit. It is checked at once, and
submitted afterwards. Until it is applied, the calls of flows to other runs are held back, so that they find the run.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from graft.api.starts import Message, StartOutcome
from graft.engine import Applied
from graft.engine.commands import AnswerWait, FirstSignal, RegisterPlan, StartRun
from graft.engine.driver.state.answers import check_signal, encode_payload
from graft.engine.driver.state.repeated_starts import compare_params
from graft.engine.records import NONE, answer_key, digest
from graft.engine.registries import aliases
from graft.engine.scheduler import coalescing
from graft.engine.scheduler.admission import EXISTS
from graft.errors import RunConflict, UsageError
from graft.plan import Plan, encode, plan_hash
from graft.plan.queueing import Queueing
from graft.plan.sim_settings import Simulation
from graft.plan.start_context import StoredContext
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.cooperation.calls import CallObserver
from graft.sim.flow.cooperation.outbox import SimulatedOutbox
from graft.sim.flow.cooperation.supplied import run_key, simulated_base
from graft.sim.flow.interfaces import FlowMember
from graft.statuses import FINAL

if TYPE_CHECKING:
    from graft.sim.in_process.program import Program

RETRY_US: Final = 100_000  # This doubles for as long as an alias can neither take a signal nor start a run.
MAX_RETRIES: Final = 24


class TaskStart(NamedTuple):
    """A validated start. `given` names the params that the caller has passed, and an empty `run_id` is generated."""

    plan: Plan
    base: str
    params: dict[str, Any]
    given: tuple[str, ...]
    run_id: str
    alias: str
    queueing: Queueing
    context: StoredContext
    message: Message | None
    coalesce: str = ""
    default_digests: dict[str, str] | None = None


class KnownRun(NamedTuple):
    """A run as a task finds it. `no` is 0 until the cluster has created it."""

    id: str
    alias: str
    plan: Plan
    params: bytes | None
    no: int = 0
    status: str = "queued"


class _Delivery(NamedTuple):
    """An accepted call: a start, a signal or both. `run` is the one whose id the task has got."""

    run: KnownRun
    start: StartRun | None
    signal: FirstSignal | None
    retries: int = 0


def _check_is_same(run: KnownRun, start: TaskStart, params: bytes) -> None:
    """Raise RunConflict unless a run is one that a start could have created."""
    match = compare_params(run.params, start.plan, params, start.given, start.default_digests)
    if run.plan.stored_name != start.plan.stored_name or not (match.in_all if start.coalesce else match.in_passed):
        raise RunConflict(f"run {run.id} already exists with a different flow or different params")


class LibraryCalls:
    """The simulation's side of `graft.sdk.simulated_runs`.

    Attributes:
        load_program: Returns the code of the flows. A DAG has none until one of its tasks starts a run.
        refusal: The first call that could not be simulated. It fails the simulation, even if its caller caught it.
        chain_length: The length of the longest chain of runs in which a task of each has started the next.
    """

    def __init__(
        self,
        cluster: FlowCluster,
        simulation: Simulation,
        calls: CallObserver,
        outbox: SimulatedOutbox,
        load_program: Callable[[], Program],
    ) -> None:
        self.load_program = load_program
        self.outbox = outbox
        self.refusal: UsageError | None = None
        self.chain_length = 0
        self._cluster = cluster
        self._simulation = simulation
        self._calls = calls
        self._numbers = itertools.count(1)
        self._depths: dict[str, int] = {}
        self._caller_depth = 0
        # The calls to one run are applied in order, and leave its queue only then.
        self._queues: dict[str, deque[_Delivery]] = {}
        self._unsent: list[_Delivery] = []

    def attempt_started(self, busy_runs: Iterable[str]) -> None:
        """Note the ids of the runs that have attempts. A start is attributed to the one that is earliest in a chain."""
        if self._depths:
            self._caller_depth = min((self._depths.get(run_id, 0) for run_id in busy_runs), default=0)

    def has_started(self, run_id: str) -> bool:
        """Return whether a task has created a run."""
        return run_id in self._depths

    # In tasks

    def deployed(self, name: str) -> tuple[Plan, str] | None:
        """Return the plan and the directory of a flow that the user has supplied as deployed."""
        for reference in self._simulation.deployed or ():
            flow = self._simulation.flows[reference]
            if flow.plan.name == name:
                return self.load_program().supplied_plan(flow), simulated_base(self._simulation, flow)
        return None

    def flow_of_app(self, name: str) -> object:
        """Return the flow or task that has a name in the simulated flow's app, or None."""
        app = self.load_program().app_in(self._simulation)
        return None if app is None else app.flows.get(name)

    def new_run_id(self, plan: Plan, suffix: str = "") -> str:
        return f"{plan.name}-from-task-{suffix or next(self._numbers)}"

    def find(self, run_id: str, alias: str = "") -> KnownRun | None:
        """Return the newest run with an alias, if one is given, or else the run with an id."""
        for queue in reversed(self._queues.values()):
            run = queue[0].run
            if run.alias == alias if alias else run.id == run_id:
                return run
        return self._find_stored(run_id, alias)

    def start(self, start: TaskStart) -> StartOutcome:
        """Accept a start. Raises RunConflict or UsageError."""
        plan = start.plan
        run_id = start.run_id or self.new_run_id(plan)
        params = msgspec.json.encode(start.params)
        run = self._find_to_join(start) if start.coalesce else self.find(run_id, start.alias)
        created = False
        if run is None or (start.alias and run.status in FINAL and not self._has_received(run, start.message)):
            created = True
            run = KnownRun(run_id, start.alias, plan, params)
            self._depths[run_id] = self._caller_depth + 1
            self.chain_length = max(self.chain_length, self._depths[run_id])
        else:
            _check_is_same(run, start, params)
            if start.message is None or self._has_received(run, start.message):
                return StartOutcome(run.id, created=False)
        signal = None if start.message is None else self._check_signal(run, start.message)
        command = StartRun(
            run_id,
            plan_hash(plan),
            params,
            start.base,
            key=run_key(plan, run_id, start.params),
            first_signal=signal,
            alias=start.alias,
            context=start.context,
            coalesce=start.coalesce,
            **start.queueing._asdict(),
        )
        self._accept(_Delivery(run._replace(plan=plan), command, signal))
        return StartOutcome(run.id, created)

    def _find_to_join(self, start: TaskStart) -> KnownRun | None:
        """Return the run with a start's `coalesce` key that has not begun, if there is one."""
        flow = start.plan.stored_name
        member = self._newest_member()
        shared = (
            None if member is None else coalescing.check_start(member.orchestrator.engine.state, flow, start.coalesce)
        )
        if member is not None and shared is not None and shared[0] == coalescing.JOINS:
            run = self._find_stored(member.orchestrator.values.run(shared[1]).id, "")
            assert run is not None
            return run
        for delivery, *_ in self._queues.values():
            command = delivery.start
            is_same_key = command is not None and command.coalesce == start.coalesce
            if is_same_key and delivery.run.plan.stored_name == flow and self._find_stored(delivery.run.id, "") is None:
                return delivery.run
        return None

    def relay(self, start: TaskStart) -> None:
        """Accept a start from the outbox, whose caller cannot get an error any more."""
        try:
            self.start(start)
        except RunConflict as error:
            hint = "a worker would leave its row in the table; choose another `id` or `alias`"
            self.refusal = self.refusal or UsageError(f"a start in the outbox is refused: {error.message}", hint=hint)

    def signal(self, run_id: str, message: Message) -> None:
        """Accept a signal for a run that exists. Raises RunConflict or UsageError."""
        run = self.find(run_id)
        assert run is not None
        if not self._has_received(run, message):
            self._accept(_Delivery(run, None, self._check_signal(run, message)))

    def _check_signal(self, run: KnownRun, message: Message) -> FirstSignal:
        check_signal(run.plan, message.name, message.data)
        if run.status in FINAL:
            raise RunConflict(f"run {run.id}: the run has ended")
        self._calls.add_mailbox(run.id, run.plan.name, message.name)
        return FirstSignal(message.id, message.name, encode_payload(message.data), "sent by a task")

    def _accept(self, delivery: _Delivery) -> None:
        queue = self._queues.setdefault(delivery.run.id, deque())
        if not queue:
            self._unsent.append(delivery)
        queue.append(delivery)
        self._calls.is_active = True
        self._calls.pending_starts.add(delivery.run.id)

    def _newest_member(self) -> FlowMember | None:
        """Return the member that has applied the most. There may be no leader."""
        members = (member for member in self._cluster.processes.values() if member.alive)
        return max(members, key=lambda member: member.applied, default=None)

    def _find_stored(self, run_id: str, alias: str) -> KnownRun | None:
        if (member := self._newest_member()) is None:
            return None
        view = member.orchestrator.view
        found = view.run_by_alias(alias) if alias else view.run_by_id(run_id)
        if found is None:
            return None
        run = member.orchestrator.values.run(found.no)
        plan = member.orchestrator.values.plan(run.no).plan
        return KnownRun(run.id, run.alias, plan, view.params(run.no, 0), run.no, run.status)

    def _has_received(self, run: KnownRun, message: Message | None) -> bool:
        member = self._newest_member()
        if member is None or message is None:
            return False
        return member.orchestrator.view.get("keys", answer_key(run.no, digest(message.id.encode()))) is not None

    # In the simulator

    def submit_calls(self, *, is_idle: bool) -> None:
        """Submit the accepted calls. Tasks run in other threads, which must not touch the event heap."""
        self.outbox.relay(is_idle=is_idle)
        while self._unsent:
            self._submit(self._unsent.pop(0))

    def _submit(self, delivery: _Delivery) -> None:
        if delivery.start is not None:
            self._cluster.submit(RegisterPlan(encode(delivery.run.plan)), partial(self._registered, delivery))
        elif (run := self._find_stored(delivery.run.id, "")) is not None:
            self._send_signal(delivery, run.no)
        else:
            self._retry(delivery, "there is no such run")

    def _registered(self, delivery: _Delivery, _: Applied) -> None:
        assert delivery.start is not None
        self._cluster.submit(delivery.start, partial(self._started, delivery))

    def _started(self, delivery: _Delivery, applied: Applied) -> None:
        if applied.refused == aliases.PASSING:
            self._retry(delivery, applied.refused)
        elif applied.refused == coalescing.BEGUN:
            assert delivery.start is not None
            self._submit(delivery._replace(start=replace(delivery.start, follows=applied.result)))
        elif applied.refused in (EXISTS, aliases.TAKEN) and delivery.signal is not None:
            self._send_signal(delivery, applied.result)
        elif applied.refused in (None, EXISTS, aliases.TAKEN, aliases.DELIVERED, coalescing.JOINS):
            self._finish(delivery)
        else:
            self._reject(delivery, str(applied.refused))

    def _send_signal(self, delivery: _Delivery, run: int) -> None:
        assert delivery.signal is not None
        id, name, value, note = delivery.signal
        follows_alias = delivery.start is not None and bool(delivery.start.alias)
        command = AnswerWait(run, id, NONE, NONE, name, value, note=note, follows_alias=follows_alias)
        self._cluster.submit(command, partial(self._signalled, delivery, command))

    def _signalled(self, delivery: _Delivery, command: AnswerWait, applied: Applied) -> None:
        run = self._find_stored(delivery.run.id, "")
        if applied.refused is None:
            self._finish(delivery)
        elif command.follows_alias:
            self._retry(delivery, applied.refused)
        elif run is not None and run.status in FINAL:
            # It has ended since the call. In production, it would have ended without reading the signal.
            self._finish(delivery)
        else:
            self._reject(delivery, applied.refused)

    def _retry(self, delivery: _Delivery, reason: str) -> None:
        if delivery.retries == MAX_RETRIES:
            self._reject(delivery, reason)
            return
        self._cluster.after(RETRY_US << delivery.retries, self._submit, delivery._replace(retries=delivery.retries + 1))

    def _reject(self, delivery: _Delivery, reason: str) -> None:
        call = "signal to" if delivery.start is None else "start of"
        self.refusal = self.refusal or UsageError(
            f"a task's {call} the run {delivery.run.id} is rejected: {reason}",
            hint="a simulation cannot raise that in the task; make the call in an async flow, or mock the task",
        )
        self._finish(delivery)

    def _finish(self, delivery: _Delivery) -> None:
        queue = self._queues[delivery.run.id]
        queue.popleft()
        if queue:
            self._submit(queue[0])
        else:
            del self._queues[delivery.run.id]
            self._calls.pending_starts.discard(delivery.run.id)
