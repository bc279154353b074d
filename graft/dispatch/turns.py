"""The stage that makes the local runs of one flow take turns in its directory.

Two runs that overlap read each other's files, through scripts, globs and databases that no parser or tracer follows.
So a run holds a lock while it works (`graft.worker.files.turn_lock`).

Nothing waits here. An attempt whose run lacks the turn goes back to the engine, which frees its slot, pool and key and
suspends the run (`graft.engine.turn_waits`). Together with two rules, that prevents deadlocks:

* A run gives up its turn while it only waits, since another run may have to act first.
* A run that a step or a flow starts takes no turn, since its starter may wait for it.

Other runs may work in between, so a run that returns first checks its files (`graft.dispatch.turn_conflicts`).
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Final

import msgspec
import trio
from attrs import Factory, define, evolve

from graft.dispatch.run_environments import RunEnvironments
from graft.dispatch.stages import Attempt, Stage, Wait
from graft.dispatch.workspaces import is_cleanup
from graft.engine.commands import TURN_WAIT, UnpauseRun
from graft.engine.driver.host import Host
from graft.engine.driver.observer import MemberObserver
from graft.engine.records import Run
from graft.engine.registries.carried_files import is_running
from graft.engine.state import State
from graft.engine.turn_waits import is_working
from graft.errors import GraftError
from graft.ids import StepKey
from graft.namespaces import unqualified
from graft.plan import ErrorRecord, Node, Plan
from graft.plan.actions import ExecAction, PythonAction, RunAction
from graft.plan.artifacts import passed_files
from graft.plan.calls import is_async, is_function
from graft.plan.error_types import AWAITS_TURN
from graft.plan.pools import NO_LIMIT
from graft.platform import own_logs
from graft.platform.clocks import file_time_ns
from graft.platform.processes import is_descendant
from graft.statuses import DIRECTORY_WAIT, FINAL
from graft.usercode.environments.flow_base import base_directory
from graft.utilities.caches import cache_by_identity
from graft.worker.assignment import Assignment, Outcome
from graft.worker.files.turn_lock import RunIdentity, Turn, TurnLock, TurnRecords
from graft.worker.hosts.caller import CallerEnvironment

SINCE_VERSION: Final = 20  # The engine of an earlier release would not suspend a run.
POLL_SECONDS: Final = 0.1
RUN_VARIABLE: Final = b"GRAFT_RUN_ID"
OPT_OUT: Final = "to let runs overlap, set `take_turns = false` on the flow"


@define(eq=False)
class _Queue:
    """The runs of this process that want the turn of one flow in one directory. Only the first can have it."""

    records: TurnRecords
    lock: TurnLock
    runs: dict[int, Run] = Factory(dict)  # by number, in the order of arrival
    returned: set[tuple[StepKey, int]] = Factory(set)  # the attempts that may be on their way back to the engine
    owner: _Owner | None = None


@define(eq=False)
class _Owner:
    """The run that has the lock."""

    run: Run
    plan: Plan
    records: TurnRecords
    turn: Turn | None = None  # its record, once the files of the previous turn are listed
    checked: trio.Event | None = None  # It is set when the latest check of the run's files has ended.
    conflict: ErrorRecord | None = None  # the result of that check


class Turns(Stage, MemberObserver):
    """A stage that passes an attempt on only if its run has the turn, or needs none."""

    def __init__(self, host: Host, nursery: trio.Nursery, environments: RunEnvironments | None) -> None:
        self._host = host
        self._nursery = nursery
        self._environments = environments
        self._queues: dict[Path, _Queue] = {}  # by the directory of the lock
        self._owners: dict[int, _Owner] = {}  # by run
        self._uses_files: dict[int, bool] = {}  # by run: it has had a step that needs the turn
        host.observers.append(self)

    def run_finished(self, number: int) -> None:
        self._uses_files.pop(number, None)

    def prepare(self, attempt: Attempt) -> Outcome | Wait | None:
        assignment = attempt.assignment
        owner = self._owners.get(assignment.key[0])
        if is_function(assignment.node) or (owner is None and not self._needs_turn(assignment)):
            return None
        if owner is None:
            return self._request_turn(attempt)
        # A user may have settled a conflict since it was found.
        if owner.checked is None or (owner.conflict is not None and attempt.awaited is not owner.checked):
            owner.checked = self._start_check(owner)
        attempt.awaited = owner.checked
        if not owner.checked.is_set():
            return Wait(owner.checked.wait)
        if owner.conflict is None or is_cleanup(self._host.engine.state, assignment):
            return None
        return Outcome("deferred", error=evolve(owner.conflict, node=assignment.path))

    def finish(self, attempt: Attempt, outcome: Outcome) -> Outcome:
        """Note the files that later steps get as stored copies, and that other runs may therefore overwrite."""
        assignment = attempt.assignment
        owner = self._owners.get(assignment.key[0])
        if owner is not None and owner.turn is not None and outcome.value and b'"kept":true' in outcome.value:
            reads = ((),) if assignment.is_call else assignment.dataflow.read_paths
            with suppress(ValueError):  # A step can forge a name.
                for name in passed_files(msgspec.json.decode(outcome.value), reads):
                    owner.turn.exempt.add(os.fsencode(os.path.realpath(assignment.base / name)))
        return outcome

    # Which runs take turns

    def _needs_turn(self, assignment: Assignment) -> bool:
        state = self._host.engine.state
        run = state.runs.get(assignment.key[0])
        if run is None or not assignment.workspace.is_shared:
            return False
        plan = state.plans[run.plan].plan
        if _has_file_steps(plan) or _is_file_step(assignment.node):
            self._uses_files[run.no] = True
        elif run.no not in self._uses_files:
            self._uses_files[run.no] = _has_added_file_steps(state, run)
        if not self._uses_files[run.no] or assignment.is_preview or _allows_overlap(plan):
            return False
        job = self._host.attempts.job_attempt(assignment.key, assignment.token)
        is_running_job = job is not None and job.may_run
        return not (is_running_job or run.caller or run.starter or run.backfill > 1) and self._is_local(run)

    def _is_local(self, run: Run) -> bool:
        """Return whether a run comes from a schedule, or from a command that is no step and wants no overlap."""
        if self._host.driver.version < SINCE_VERSION:
            return False
        if self._environments is None:
            return RUN_VARIABLE not in os.environb
        if not self._environments.is_standalone:
            return False
        caller = self._caller_of(run)
        if caller is None:  # A remote client could be a step of the run that has the turn.
            return bool(run.schedule_lock or run.trigger)
        return not (caller.overlaps_runs or RUN_VARIABLE in caller.variables)

    def _caller_of(self, run: Run) -> CallerEnvironment | None:
        return None if self._environments is None else self._environments.caller_of(run.id)

    def _directory_of(self, run: Run) -> str:
        """Return where a run's commands work. An async flow has the directory of its caller. Raises OSError."""
        if is_async(self._host.engine.state.plans[run.plan].plan.root):
            if self._environments is None:
                return os.getcwd()
            if (caller := self._caller_of(run)) is not None:
                return os.fsdecode(caller.directory)
        return base_directory(run.base)

    # Taking the turn

    def _request_turn(self, attempt: Attempt) -> Outcome | Wait | None:
        assignment = attempt.assignment
        run = self._host.engine.state.runs[assignment.key[0]]
        try:
            queue = self._open_queue(run)
        except OSError:  # This machine has no writable directory for locks.
            return None
        queue.runs[run.no] = run
        queue.returned.add((assignment.key, assignment.token))
        self._advance(queue)
        if run.no in self._owners:
            queue.returned.discard((assignment.key, assignment.token))
            return self.prepare(attempt)

        pid, run_id = queue.lock.read_owner()
        caller = self._caller_of(run)
        # A step may start a command without passing on its variables, as a Python task does.
        if is_descendant(os.getpid() if caller is None else caller.pid, pid):
            queue.returned.discard((assignment.key, assignment.token))
            if not run.turn_wait:
                queue.runs.pop(run.no, None)
            return None
        # Unlike the owner of the lock, the run that is just ahead remains the right one to name.
        for ahead in takewhile(lambda other: other is not run, queue.runs.values()):
            run_id = run_id if ahead.status in FINAL else unqualified(ahead.id)
        title = f"{DIRECTORY_WAIT}, which run {run_id} uses first; {OPT_OUT}"
        return Outcome("deferred", error=ErrorRecord(AWAITS_TURN, title))

    def _open_queue(self, run: Run) -> _Queue:
        records = TurnRecords(self._directory_of(run), unqualified(run.name))
        if records.path not in self._queues:
            self._queues[records.path] = _Queue(records, TurnLock(records.path))
            self._nursery.start_soon(self._serve, self._queues[records.path])
        return self._queues[records.path]

    async def _serve(self, queue: _Queue) -> None:
        """Advance a queue until it is empty. No event tells that a run only waits, or that a lock has become free."""
        host = self._host
        try:
            while (run := self._advance(queue)) is not None:
                if queue.owner is not None and run.turn_wait:
                    with suppress(GraftError):  # It is tried again.
                        await host.submitter.request(UnpauseRun(run.no, TURN_WAIT, **host.stamp()))
                with trio.move_on_after(POLL_SECONDS):
                    await host.watchers.wait_finished(run.no)
        finally:
            self._release(queue)
            del self._queues[queue.records.path]
            queue.lock.close()

    def _advance(self, queue: _Queue) -> Run | None:
        """Drop the leading runs that need no turn any more. Return the next, after trying to get it the lock."""
        state = self._host.engine.state
        owner = queue.owner
        if owner is not None and owner.checked is not None and not owner.checked.is_set():
            return owner.run
        queue.returned = {attempt for attempt in queue.returned if is_running(state, *attempt)}
        while queue.runs:
            number = next(iter(queue.runs))
            run = state.runs.get(number)
            has_moved = queue.owner is None and number in self._owners  # An upgrade has given it another directory.
            if run is not None and not has_moved and is_working(state, run, is_contended=bool(queue.returned)):
                if queue.owner is None and queue.lock.try_acquire(unqualified(run.id)):
                    queue.owner = self._owners[number] = _Owner(run, state.plans[run.plan].plan, queue.records)
                return run
            del queue.runs[number]
            self._release(queue)
        return None

    def _release(self, queue: _Queue) -> None:
        owner = queue.owner
        if owner is None:
            return
        if owner.turn is not None:
            owner.turn.until_ns = time.time_ns()
            # A repair compares the footprints of observed steps, so a rebuild needs no search.
            owner.turn.needs_listing = owner.run.status not in FINAL or _may_hide_files(owner.plan)
            with suppress(OSError):  # The record then looks like that of a crash.
                queue.records.write(owner.turn)
        queue.owner = None
        del self._owners[owner.run.no]
        queue.lock.release()

    # Files

    def _start_check(self, owner: _Owner) -> trio.Event:
        """Start the record of a turn. Unless the directory is known to be in order, first check it."""
        checked = trio.Event()
        owner.conflict = None
        previous = owner.turn or owner.records.read_latest()
        if previous is None or not _needs_check(owner.run, previous):
            self._record_turn(owner, previous)
            checked.set()
        else:
            self._nursery.start_soon(self._check, owner, previous, checked)
        return checked

    async def _check(self, owner: _Owner, previous: Turn, checked: trio.Event) -> None:
        from graft.api.repairs import STALE_VARIABLE
        from graft.dispatch.turn_conflicts import find_conflict

        conflict = await find_conflict(self._host, owner.records, _identify(owner.run), owner.run.no, previous)
        caller = self._caller_of(owner.run)
        is_accepted = caller is not None and caller.variables.get(STALE_VARIABLE.encode()) == b"keep"
        owner.conflict = None if is_accepted else conflict
        self._record_turn(owner, previous)
        checked.set()

    def _record_turn(self, owner: _Owner, previous: Turn | None) -> None:
        run = _identify(owner.run)
        if previous is not None and previous.run == run:
            owner.turn = Turn(run, previous.since_ns, exempt=previous.exempt)
        else:
            owner.turn = Turn(run, max(file_time_ns(), 0 if previous is None else previous.until_ns + 1))
        owner.turn.has_conflict = owner.conflict is not None
        if (caller := self._caller_of(owner.run)) is not None:
            owner.turn.exempt.update(caller.variables.get(own_logs.VARIABLE.encode(), b"").splitlines())
        with suppress(OSError):  # Only the evidence is lost.
            owner.records.write(owner.turn)


def _identify(run: Run) -> RunIdentity:
    return RunIdentity(unqualified(run.id), run.started_wall)


def _needs_check(run: Run, previous: Turn) -> bool:
    if previous.run == _identify(run):
        return previous.has_conflict
    # A run that has started since can have lost nothing.
    return previous.needs_listing or previous.until_ns > run.started_wall * 10**6


def _allows_overlap(plan: Plan) -> bool:
    """Return whether a flow opts out, also through a `concurrency` that is more than a rate or a plain lock."""
    policy = plan.root.concurrency
    return not plan.take_turns or (policy is not None and (policy.key is not None or 1 < policy.limit < NO_LIMIT))


def _nodes(plan: Plan) -> Iterator[Node]:
    for block in plan.blocks:
        for node in (*block.nodes, *block.finals):
            yield from filter(None, (node, node.undo, node.check))


def _is_file_step(node: Node) -> bool:
    return isinstance(node.action, (RunAction, ExecAction)) or bool(node.artifacts)


@cache_by_identity
def _has_file_steps(plan: Plan) -> bool:
    return any(map(_is_file_step, _nodes(plan)))


def _has_added_file_steps(state: State, run: Run) -> bool:
    """Return whether an async flow has called such a step, or a step has added one, possibly in an earlier process."""
    graphs = [*state.added.get(run.no, {}).values()]
    for journal in state.journals.get(run.no, {}).values():
        graphs += journal.templates.values()
    return any(_has_file_steps(graph.plan) for graph in graphs)


@cache_by_identity
def _may_hide_files(plan: Plan) -> bool:
    return any(node.expands or is_function(node) or is_unobserved(node) for node in _nodes(plan))


def is_unobserved(node: Node) -> bool:
    """Return whether a node's steps may write files that their footprints lack."""
    is_observed = node.cache is not None and node.cache.observe
    if not isinstance(node.action, (RunAction, ExecAction)):
        return isinstance(node.action, PythonAction) and node.action.role == "task" and not is_observed
    if not is_observed:
        return True
    from graft.platform import file_tracing  # Flows without a cache start faster.
    from graft.worker.cache.observed_commands import VARIABLE

    return os.environ.get(VARIABLE) == "off" or bool(file_tracing.find_obstacle())
