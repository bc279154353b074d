"""Construction of the run and step views that the CLI and API return."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Generator, Iterable, Iterator, Mapping
from heapq import merge
from itertools import islice, starmap
from typing import Any, Final

import msgspec
from attrs import asdict
from msgspec.structs import replace

from graft import formatting
from graft.api.runs import (
    WIDE_MAP,
    AddedNodes,
    CallView,
    EventView,
    MapView,
    RunSummary,
    RunView,
    StepView,
    Template,
    condition,
    error_line,
    error_type,
)
from graft.engine.driver.state.interaction import discard_reason
from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.reason_formatting import plain_reason
from graft.engine.driver.state.secret_params import mask
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.effects import Happened
from graft.engine.journal import Journal
from graft.engine.operations import item_keys
from graft.engine.operations.answers import addressee
from graft.engine.operations.releases import awaits_code
from graft.engine.operations.rewind import ending_position, is_cleanup
from graft.engine.records import MILLIONTHS, NONE, UNDO, Choice, Notice, Run, Scope, Step
from graft.engine.run_counts import QUEUED
from graft.engine.state import State
from graft.errors import StoreCorrupt
from graft.ids import StepKey
from graft.namespaces import unqualified
from graft.plan import Node, Plan, plan_hash
from graft.plan.apps import split_app_base
from graft.plan.artifacts import is_file
from graft.plan.calls import MAX_TEXT, item_keys_hint
from graft.plan.error_types import UNPLACEABLE_ERROR
from graft.plan.migration import as_written
from graft.plan.spilled import MARK, decode_stored
from graft.plan.tags import may_hold_tags, without_hints
from graft.reasons import parse_reason
from graft.service.queries.deferred_failures import failure_warning
from graft.service.queries.waits import WaitInspector
from graft.statuses import (
    BAD,
    FINAL,
    INTERRUPTED,
    MAY_STILL_RUN,
    NEVER_STARTED,
    NOTHING_TO_UNDO,
    PAUSE_PREFIX,
    STORE_FULL,
)
from graft.usercode.environments.flow_base import base_directory

_TIE_BREAKS: Final = {
    "load": "it had the lowest load",
    "near": "it ran the run's previous step",
    "zone": "it was in the zone of the run's previous step",
}

MAX_HOOKS: Final = 20  # most recent hook runs shown with their parent
MAX_BLOCKERS: Final = 3  # in the description of a waiting run
MAX_NAME: Final = 40  # characters
MAX_NAMED: Final = 1000  # items of larger maps are not named
MAX_ITERATIONS: Final = 1000  # only the latest iterations of a loop are read


def describe_placement(step: Step) -> str:
    """Describe a step's latest placement, or return "" if none was recorded or it has needed another since."""
    if step.stay is not None and (step.status == "queued" or step.ran_on == step.stay.member):
        return _describe_stay(step.stay.member, step.stay.reason)
    if step.choice is None or step.status == "queued" or State.is_stranded(step):
        return ""
    if step.error is not None and step.error.type == UNPLACEABLE_ERROR:
        return ""
    rules = step.affinity.describe() if step.affinity else ""
    return _describe_choice(step.choice) + (f" ({rules})" if rules else "")


def _file_warnings(run: Run) -> tuple[str, ...]:
    # Until the run finishes, a later step may replace the conflicting versions.
    is_new = run.status in FINAL and run.file_conflict and run.file_conflict not in run.file_warnings
    return (*run.file_warnings, run.file_conflict) if is_new else run.file_warnings


def _describe_holders(root: Scope) -> tuple[str, ...]:
    latest = {holder.member: holder.reason for holder in reversed(root.holders)}
    return tuple(starmap(_describe_stay, latest.items()))


def _describe_stay(member: str, reason: str) -> str:
    return f"the run stays on {member}, because {reason}"


def _describe_choice(choice: Choice) -> str:
    """Describe why an attempt got its member, listing the criteria in the order in which they applied."""
    prefix = f"placed on {choice.member}"
    if not choice.free:
        return f"{prefix}, which was reserved for it after a long wait for resources"
    if choice.eligible == 1:
        return f"{prefix}, the only eligible member"
    if choice.free == 1:
        return f"{prefix}, the only one of {choice.eligible} eligible members with free capacity"
    reasons = ["it best matched the preferred affinity"] if choice.is_preferred else []
    if choice.input_region:
        reasons.append(f"its region {choice.input_region} held the most input data")
    if choice.hourly_cost is not None:
        reasons.append(f"it was the cheapest ({formatting.cost(choice.hourly_cost / MILLIONTHS)} per hour)")
    if choice.leader_region:
        reasons.append(f"it was in the leader's region {choice.leader_region}")
    if choice.tie_break:
        reasons.append(_TIE_BREAKS[choice.tie_break])
    candidates = f"{choice.free} of {choice.eligible} eligible members had free capacity"
    return f"{prefix}: {'; of those, '.join([candidates, *reasons])}"


def item_name(value: Any) -> str:
    """Return a short label for a map item, such as `3.10` or `py=3.10 os=debian`, or "" if it is too complex."""
    if MARK in msgspec.json.encode(value):
        return ""
    if is_file(value):
        value = value["path"]
    if isinstance(value, dict):
        if not 0 < len(value) <= 4 or any(isinstance(field, (dict, list)) for field in value.values()):
            return ""
        text = " ".join(f"{name}={_format_scalar(field)}" for name, field in value.items())
    elif value is None or isinstance(value, list):
        return ""
    else:
        text = _format_scalar(value)
    text = " ".join(text.split())
    return text if len(text) <= MAX_NAME else text[: MAX_NAME - 1] + "…"


def _format_scalar(value: Any) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def map_view(values: Values, run: Run, scope: Scope) -> MapView:
    """Describe a map scope. Item names are omitted if the run has secret params, which they could leak."""
    is_secret = any(param.secret for param in values.plan(run.no).plan.root.params)
    if is_secret or scope.total > MAX_NAMED or (items := values.items(run.no, scope.no)).names is not None:
        return MapView(scope.total)
    return MapView(scope.total, tuple(item_name(items.item(i)) for i in range(scope.total)))


SEQUENCE_BITS = 20  # allows a million events per run and log entry


def event_views(
    batch: Happened, paths: Paths, step: StepKey | None = None, only: Container[int] | None = None
) -> Iterator[EventView]:
    """Yield the events of one log entry, optionally filtered by `step` or by the cursors in `only`."""
    for seq, (scope, ordinal, status, reason, attempt) in enumerate(batch.events, batch.index << SEQUENCE_BITS):
        if only is not None and seq not in only:
            continue
        if ordinal == UNDO or (step is not None and step != (batch.run, scope, ordinal)):
            continue  # the undo steps emit their own events
        try:
            path = paths.path(batch.run, scope, ordinal)
        except StoreCorrupt:
            continue  # an older release dropped its scope on retry
        yield EventView(seq, batch.run_id, batch.wall, path, status, reason and plain_reason(reason), attempt)


def index_before(cursor: int) -> int:
    """Return a log index that precedes every event after `cursor`."""
    return max(0, (cursor >> SEQUENCE_BITS) - 1)


def summary(run: Run, waiting: str | None = None, awaited_run: str = "", *, is_parked: bool = False) -> RunSummary:
    app, release = split_app_base(run.base) or ("", "")
    return RunSummary(
        run_id=run.id,
        name=run.name,
        status=run.status,
        generation=run.generation,
        started_at=run.started_wall,
        ended_at=run.ended_wall or None,
        paused=run.paused,
        reason=PAUSE_PREFIX + run.pause_note if run.pause_note else plain_reason(run.reason),
        idle=run.pauses,
        waiting=waiting,
        schedule=run.schedule,
        scheduled_for=run.scheduled_time or None,
        started_by=run.started_by or _automatic_starter(run),
        cost=run.cost,
        tolerated=0 if run.status in BAD else run.tolerated,
        error_line=error_line(run.error),
        app=app,
        release=release,
        alias=run.alias,
        starter=run.starter,
        dismissed=run.dismissed,
        has_notices=bool(run.notices),
        awaited_run=awaited_run,
        is_parked=is_parked,
        is_queued=run.activity == QUEUED,
        start_nonce=run.nonce,
        error_type=error_type(run.error),
        tenant=run.tenant,
        problems_digest=digest_problems(run),
    )


def digest_problems(run: Run) -> str:
    """Return a name for the failure and the notices that a dismissal would clear, or "" if there are none."""
    failure = run.generation if run.status in BAD and not run.dismissed else 0
    last_notice = max((notice.log_index for notice in run.notices), default=0)
    return f"{failure}-{last_notice}" if failure or last_notice else ""


def notice_path(paths: Paths, run: Run, notice: Notice) -> str:
    """Return the path of the step that a notice concerns, or "" if there is none, or if its history has expired."""
    try:
        return paths.path(run.no, notice.scope, notice.ordinal)
    except StoreCorrupt:
        return ""


def describe_notice(paths: Paths, run: Run, notice: Notice) -> str:
    path = notice_path(paths, run, notice)
    return f"{path}: {notice.text}" if path else notice.text


def is_run_parked(values: Values, paths: Paths, steps: Iterable[Step]) -> bool:
    """Return whether a run's code cannot continue it. `steps` must include all its live steps."""
    parked = filter(State.is_parked, steps)
    return any(awaits_code(step, paths.node(values.scope(step.run, step.scope), step.ordinal)) for step in parked)


def first_awaited_run(steps: Iterable[Step], wall: int = 0) -> str:
    """Return the id of the first run that a run's steps wait for, or "" if there is none or any step has work to do."""
    awaited = []
    for step in steps:
        if step.awaits_peer and step.peer is not None:
            awaited.append((step.scope, step.ordinal, step.peer.id))
        elif step.status in FINAL or step.status == "pending" or step.child != NONE:
            continue
        elif not (step.needs_user or step.is_passive(wall)):
            return ""
    return min(awaited)[2] if awaited else ""


def _automatic_starter(run: Run) -> str:
    if run.trigger:
        return f"trigger:{unqualified(run.trigger)}"
    return f"schedule:{unqualified(run.schedule)}" if run.schedule_lock and not run.backfill else ""


QueueReason = Callable[[Step], str]


def no_queue_reason(step: Step) -> str:
    """Return no reason, for readers that lack membership information."""
    return ""


def run_view(
    view: StateView,
    values: Values,
    paths: Paths,
    run: Run,
    queue_reason: QueueReason = no_queue_reason,
    *,
    around: StepKey | None = None,
    brief: bool = False,
    now: int = 0,
    waits: WaitInspector | None = None,
) -> RunView:
    """Build the view of a run in O(steps). Loops are limited to their latest iterations.

    Args:
        queue_reason: Explains why a step is queued.
        around: Read only this step's descendants, ancestors and their sibling nodes, skipping the other items and
            iterations of enclosing maps and loops.
        brief: In large maps, count the items that succeeded uneventfully instead of reading them. Do the same with the
            successful calls of an async flow, except for the latest.
        now: Show approvals and signals that expired by this time (wall ms) as timed out.
        waits: Tells whether the holders of concurrency keys block the run.
    """
    wall = now and now - view.meta().clock_offset
    reader = TreeBuilder(view, values, paths, run, queue_reason, wall, is_brief=brief)
    if around is None:
        reader.read_all()
    else:
        reader.read_around(*around)
    waiting = blocking_reason(view, run, reader.live, paths, wall, waits)
    live = [] if run.status in FINAL else list(view.live_steps(run.no))
    is_parked = is_run_parked(values, paths, live)
    return reader.run_view(summary(run, waiting, first_awaited_run(live, wall), is_parked=is_parked))


class TreeBuilder:
    """A builder of a run's step tree that reads each record once."""

    def __init__(
        self,
        view: StateView,
        values: Values,
        paths: Paths,
        run: Run,
        queue_reason: QueueReason,
        wall: int,
        *,
        is_brief: bool = False,
    ) -> None:
        self._view, self._values, self._paths, self._run = view, values, paths, run
        self._queue_reason, self._is_brief, self._wall = queue_reason, is_brief, wall
        self._omitted: dict[int, int] = {}  # by scope
        self._templates: dict[int, Plan] = {}
        self.scopes: dict[int, Scope] = {}
        self._steps: dict[int, dict[int, Step]] = {}
        # For some async scopes, a number that orders each call, which saves a scan of the journal.
        self.call_ranks: dict[int, Mapping[int, int]] = {}
        self.counts: dict[str, int] = {}
        self._meta = view.meta()
        self.live: Iterable[Step] = ()  # a superset of the live steps

    def read_all(self) -> None:
        plan = self._values.plan(self._run.no).plan
        nodes = (node for block in plan.blocks for node in (*block.nodes, *block.finals))
        if self._is_brief or any(node.repeat is not None for node in nodes):
            self.live = self._view.live_steps(self._run.no)
            self._read_subtree(0)
            return
        self.scopes = {scope.no: scope for scope in self._view.scopes_of(self._run.no)}
        self._steps = {no: {} for no in self.scopes}
        self.live = self._view.steps_of(self._run.no)
        for step in self.live:
            if step.scope in self._steps:  # the writer may have opened a scope concurrently
                self._steps[step.scope][step.ordinal] = step

    def read_around(self, run: int, scope: int, ordinal: int) -> None:
        step = self._values.step(run, scope, ordinal)
        assert step is not None, "its path was found"
        self.live = self._view.live_steps(run)
        self._read_subtree(step.child)
        while scope != NONE:
            record = self._values.scope(run, scope)
            if record.node != NONE:
                item = self._values.step(run, scope, ordinal)
                self.scopes[scope], self._steps[scope] = record, {} if item is None else {ordinal: item}
            else:
                self._read_scope(scope, ordinal)
            scope, ordinal = record.parent_scope, record.parent_ordinal

    def _read_subtree(self, scope: int) -> None:
        """Read a scope and its descendants. NONE is ignored."""
        stack = [scope]
        while stack:
            if (child := stack.pop()) != NONE:
                stack += (step.child for step in self._read_scope(child))

    def _read_scope(self, no: int, named: int = NONE) -> Iterable[Step]:
        scope = self.scopes[no] = self._values.scope(self._run.no, no)
        steps = (step for step in self._view.steps_in(self._run.no, no) if not step.earlier)  # newest first
        if self._is_brief and scope.kind == "map" and scope.of == NONE and scope.total > WIDE_MAP:
            steps = self._notable_steps(scope, steps)
        elif self._is_brief and scope.history is not None:
            steps = self._notable_calls(scope, steps, named)
        limit = MAX_ITERATIONS if scope.kind == "loop" else None
        self._steps[no] = {step.ordinal: step for step in islice(steps, limit)}
        return self._steps[no].values()

    def _notable_steps(self, scope: Scope, steps: Iterable[Step]) -> Generator[Step]:
        """Yield a map's steps except uneventful successes, stopping early based on the scope's counters."""
        others, plain = scope.total - scope.remaining + scope.open - scope.plain, 0
        for step in steps:
            if step.ordinal == UNDO:
                yield step
            elif not others:
                plain = scope.plain
                break
            elif step.is_plain:
                plain += 1
            elif step.ordinal < scope.created:  # the writer may have created more concurrently
                others -= 1
                yield step
        self._omitted[scope.no] = plain
        if plain:
            self._count("succeeded", plain)

    def _notable_calls(self, scope: Scope, steps: Iterable[Step], named: int) -> Generator[Step]:
        """Yield the steps of an async flow, except for the older successful calls other than `named`."""
        assert scope.history is not None
        calls, omitted = range(scope.history.first, scope.history.end - WIDE_MAP), 0
        for step in steps:
            is_uneventful = step.status == "succeeded" and parse_reason(step.reason).kind != "warning"
            if is_uneventful and step.ordinal in calls and step.ordinal != named and not self._discard_reason(step):
                omitted += 1
            else:
                yield step
        self._omitted[scope.no] = omitted
        if omitted:
            self._count("succeeded", omitted)

    def add(self, scope: Scope, steps: Iterable[Step]) -> None:
        """Include some steps of a scope, for callers that select the records themselves."""
        self.scopes[scope.no] = scope
        self._steps.setdefault(scope.no, {}).update((step.ordinal, step) for step in steps)

    def run_view(self, head: RunSummary) -> RunView:
        """Return the view of the steps that were read."""
        view, run = self._view, self._run
        plan = as_written(view.plan_of(run).plan)
        steps = self.scope_steps(self.scopes[0]) if self.scopes else ()
        params = None if run.caller else view.params(run.no, 0)  # a hook's params appear on its step
        data = view.outputs(run.no) if run.out else None
        stored = None if data is None else decode_stored(data)
        outputs = without_hints(stored) if data is not None and may_hold_tags(data) else stored
        unread = run.buffered_answers if run.status in FINAL else ()
        error = None if run.error is None else self._paths.resolve_error(run.no, run.error)
        return RunView(
            **asdict(head, recurse=False),
            params={} if params is None else mask(plan.root.params, decode_stored(params)),
            outputs=outputs,
            hinted_outputs=None if outputs == stored else stored,
            error=error,
            plan=plan,
            plan_hash=plan_hash(plan) if run.previous_plans else run.plan,
            flow_base=base_directory(run.base),
            steps=steps,
            counts=self.counts,
            state=self._values.state(run.no, 0) if plan.root.state else {},
            added=tuple(self.added()),
            upgrades=len(run.previous_plans),
            unread_signals=tuple(answer.to for answer in unread if addressee(answer) is None),
            contested_signal=run.contested_signal,
            file_warnings=_file_warnings(run),
            condition_warnings=run.condition_warnings,
            stays=_describe_holders(self.scopes[0]) if self.scopes else (),
            notices=tuple(describe_notice(self._paths, run, notice) for notice in run.notices),
            failure_warning=failure_warning(self._view, self._paths, run),
            templates=tuple(Template(key, plan) for key, plan in self._templates.items()),
            left_out=self._omitted.get(0, 0),
            exception=self._values.raised(run.no, error),
        )

    def added(self) -> Iterator[AddedNodes]:
        """Yield the dynamically added nodes of the scopes that were read."""
        for no, scope in sorted(self.scopes.items()):
            if scope.added:
                yield AddedNodes(self._paths.path(self._run.no, no, NONE), self._values.plan_in(scope).plan)

    def scope_steps(self, scope: Scope) -> tuple[StepView, ...]:
        """Return a scope's steps: the body, then calls, undo steps and `finally`."""
        steps = {i: step for i, step in self._steps[scope.no].items() if step.reason != NOTHING_TO_UNDO}
        undoing = steps.pop(UNDO, None)
        undo = None if undoing is None else self.scopes.get(undoing.child)
        undone = () if undo is None else self.scope_steps(undo)
        graph = self._values.graph(scope)
        if scope.node != NONE:
            mapped = scope if scope.of == NONE else self._values.scope(scope.run, scope.of)
            names = map_view(self._values, self._run, mapped).names if steps and mapped.kind == "map" else ()
            node = graph.nodes[scope.node]
            return (
                *(self.step_view(scope, node, steps[i], names[i] if i < len(names) else "") for i in sorted(steps)),
                *undone,
            )
        views = [
            tuple(
                self._unstarted_step(scope, graph.nodes[i], i)
                if i not in steps
                else self.step_view(scope, graph.nodes[i], steps[i])
                for i in ordinals
                if i in steps or scope.of == NONE or scope.status != "ended"
            )
            for ordinals in (graph.body, graph.finals)
        ]
        calls = () if graph.journal is None or scope.of != NONE else self._calls(scope, graph.journal, steps)
        return (*views[0], *calls, *undone, *views[1])

    def _calls(self, scope: Scope, journal: Journal, steps: dict[int, Step]) -> Iterator[StepView]:
        """Yield the calls of an async flow in order, except for the deadlines that it met."""
        ending = ending_position(journal, scope.history.failed_at if scope.history else 0)
        prefix = self._paths.path(scope.run, scope.no, NONE)
        prefix += "/" * bool(prefix)
        if (ranks := self.call_ranks.get(scope.no)) is not None:
            order = sorted((i for i in steps if i in ranks and i in journal.calls), key=ranks.__getitem__)
        else:
            order = list(merge(journal.order(), sorted(scope.abandoned)))
        for ordinal in dict.fromkeys(order):
            step, call = steps.get(ordinal), journal.calls[ordinal].call
            if step is None or (call.is_timeout and step.status == "cancelled"):
                continue
            template = journal.template(ordinal)
            self._templates[call.template] = template.plan
            after = tuple(prefix + journal.calls[i].name for i in call.after if i in journal.calls)
            nurseries = call.nursery.split()[: -1 if len(call.nursery) == MAX_TEXT else None]  # the last may be cut off
            unwinds = ending > 0 and is_cleanup(call, ending)
            view = CallView(call.template, call.line, tuple(nurseries), after, call.summary, unwinds, call.release)
            yield self.step_view(scope, template.blocks[0].nodes[0], step, call=view)

    def _unstarted_step(self, scope: Scope, node: Node, ordinal: int) -> StepView:
        """Describe a node that has no step: pending, or cancelled if its scope has finished."""
        path = self._paths.path(scope.run, scope.no, ordinal)
        status, reason = ("cancelled", NEVER_STARTED) if scope.status == "ended" else ("pending", "")
        self._count(status)
        return StepView(path, node.name, node.kind, status, reason=reason)

    def step_view(self, scope: Scope, node: Node, step: Step, item: str = "", call: CallView | None = None) -> StepView:
        """Describe a step, with those of its children that were read."""
        if _is_expired(step, self._wall):
            reason = f"expired; `on_timeout` applies when the run continues (`graft resume {self._run.id}`)"
            step = replace(step, status="timed_out", reason=reason, ended_wall=step.wake + self._meta.clock_offset)
        elif reason := self._discard_reason(step):
            step = replace(step, status="skipped", reason=reason)
        self._count(step.status)
        child = self.scopes.get(step.child) if step.child != NONE else None
        is_map = child is not None and child.kind == "map"
        return StepView(
            path=self._paths.path(scope.run, scope.no, step.ordinal),
            node=node.name,
            kind=node.kind,
            status=step.status,
            attempt=step.attempt,
            started_at=step.started_wall or None,
            ended_at=step.ended_wall or None,
            error=None if step.error is None else self._paths.resolve_error(scope.run, step.error),
            reason=self._reason(step),
            has_out=step.status == "succeeded" or (step.status == "skipped" and bool(step.answer)),
            children=() if child is None else self.scope_steps(child),
            map_total=child.total if child is not None and is_map else None,
            map_done=child.total - child.remaining if child is not None and is_map else None,
            member=step.member or step.ran_on,
            due_at=self._due_at(step),
            item=item,
            rounds=child.created - child.open if child is not None and child.kind == "loop" else None,
            left_out=self._omitted.get(step.child, 0),
            cost=step.cost,
            placement=describe_placement(step),
            call=call,
            other_run="" if step.peer is None else unqualified(step.peer.id),
            parks_run=awaits_code(step, node),
            is_unresolved=step.status in FINAL and step.has_unreported_effect and node.effect == "once",
            is_confirmed=step.is_confirmed,
            release=step.release,
        )

    def _discard_reason(self, step: Step) -> str:
        """Return why the message of a wait was discarded. The engine counts that wait as a success, for replays."""
        return discard_reason(self._view, step.run, step.answer) if step.answer else ""

    def _due_at(self, step: Step) -> int | None:
        meta = self._meta
        if step.status == "waiting" and step.wake:
            return step.wake + meta.clock_offset
        if step.due and not (self._run.paused or step.awaits_thread):  # the end of a backoff or of a queue timeout
            return meta.clock + step.due - meta.now
        return None

    def _reason(self, step: Step) -> str:
        if step.status == "queued" and not self._run.paused:
            return self._queue_reason(step)
        if step.awaits_peer and not self._run.paused:
            return self._queue_reason(step) or step.reason
        if step.job_status and step.status == "running":
            return step.job_status
        if step.job_status:
            return f"{plain_reason(step.reason)} ({step.job_status.partition(': ')[0]})"
        return step_reason(self._view, step)

    def _count(self, status: str, number: int = 1) -> None:
        self.counts[status] = self.counts.get(status, 0) + number


def _is_expired(step: Step, wall: int) -> bool:
    return 0 < step.wake <= wall and step.awaits_answer


def step_reason(view: StateView, step: Step) -> str:
    """Return a step's reason, corrected if it waits for a confirmation that can no longer arrive.

    Only the data directory in which an attempt was lost can confirm that it has stopped (`graft.engine.uncertainty`).
    """
    reason = plain_reason(step.reason)
    if not step.orphan or (start := parse_reason(reason).before_orphan) is None:
        return reason
    lost = next((entry for entry in view.meta().unconfirmed if entry[0] == step.orphan), None)
    if lost is None:
        return reason
    _, name, origin = lost
    directories = {member.id: member.origin.partition(":")[0] for member in view.members()}
    if origin.partition(":")[0] in directories.values() or directories.get(name) == "":
        return reason
    fate = "was replaced and no longer has its old data directory" if name in directories else "was removed"
    command = "resolve" if step.status == "uncertain" else "retry"
    return (
        f"{start}{MAY_STILL_RUN}{name}, which {fate}, so nothing will confirm that the "
        f"attempt has stopped: make sure that the old machine is off, then use `graft {command}`"
    )


def blocking_reason(
    view: StateView,
    run: Run,
    steps: Iterable[Step],
    paths: Paths,
    wall: int = 0,
    waits: WaitInspector | None = None,
) -> str | None:
    """Describe the user action that blocks a run, or return None if it has finished or can make progress.

    `steps` must include all live steps. Waits that expired by the engine's wall time `wall` do not block. A step that
    waits for another run is blocked exactly if that run is, so the description may name other runs. If that run is
    queued, it depends on the holders of its key. A step that is queued for a key is blocked by holders that are paused.
    Only `waits` knows the holders.
    """
    if run.status in FINAL:
        return None
    if run.paused == "internal":
        return f"internal: {run.reason}"
    if item_keys.is_asked(run):
        return f"a choice of idempotency keys: {item_keys_hint(run.id)}"
    live: Iterable[Step] = (step for step in steps if step.status not in FINAL and step.status != "pending")
    if run.paused == STORE_FULL:
        live = list(live)
        if not any(step.member for step in live):
            return "space in the store: see `graft status`"

    if (blocked := _find_blockers(run, live, wall, waits)) is None:
        return None
    own, holders = blocked
    needing_user = islice((step for step in own if step.needs_user), MAX_BLOCKERS)
    reasons = [_describe_blocker(view, paths, step) for step in needing_user]
    reasons += holders

    indirect = _indirect_reasons(view, run, own, paths, wall, waits, limit=MAX_BLOCKERS - len(reasons))
    if indirect is None:
        return None
    reasons += indirect
    if not reasons:  # Nothing can progress, and yet nothing waits for a user.
        return f"{_describe_blocker(view, paths, own[0])}, in a cycle of runs that wait for each other"
    return "; ".join(reasons[:MAX_BLOCKERS])


def _indirect_reasons(
    view: StateView, run: Run, own: list[Step], paths: Paths, wall: int, waits: WaitInspector | None, *, limit: int
) -> list[str] | None:
    """Describe what blocks the runs that the steps `own` wait for, nearest first, or return None if one is not blocked.

    The search continues after `limit` descriptions, because any further run may be the one that can make progress.
    """
    reasons: list[str] = []
    pending = deque(step.peer.no for step in own if step.awaits_peer and step.peer)
    visited = {run.no}
    while pending:
        number = pending.popleft()
        if number in visited:
            continue
        visited.add(number)
        other = view.run(number)
        if other is None or other.status in FINAL:
            return None  # The wait for it is about to end.
        # Resuming a run also resumes the interrupted runs that it waits for.
        if other.paused and not (run.paused and other.paused == INTERRUPTED):
            reasons.append(f"run {unqualified(other.id)}, which is {condition(other.status, other.paused, None)}")
            continue
        if other.status == "queued" and waits is not None and (owners := waits.key_holders(other.waits_for)):
            pending.extend(owner[0] for owner in owners)
            continue

        if (blocked := _find_blockers(other, view.live_steps(number), wall, waits)) is None:
            return None
        theirs, holders = blocked
        needing_user = islice((step for step in theirs if step.needs_user), max(0, limit - len(reasons)))
        reasons += [f"{unqualified(other.id)}/{_describe_blocker(view, paths, step)}" for step in needing_user]
        reasons += holders
        pending.extend(step.peer.no for step in theirs if step.awaits_peer and step.peer)
    return reasons


def _describe_blocker(view: StateView, paths: Paths, step: Step) -> str:
    return f"{paths.path(step.run, step.scope, step.ordinal)}: {step_reason(view, step)}"


def _find_blockers(
    run: Run, live: Iterable[Step], wall: int, waits: WaitInspector | None
) -> tuple[list[Step], list[str]] | None:
    """Return what blocks a run, or None if any step can make progress.

    The result has the steps that wait for a user or another run, in order, and the descriptions of the paused runs
    whose keys the other steps need.
    """
    blocked = []
    keys = set[str]()
    for step in live:
        if step.awaits_peer or (step.needs_user and not _is_expired(step, wall)):
            blocked.append(step)
        elif step.awaits_key and not step.due:  # `due` is its `queue_timeout`, which ends the wait without a user
            keys.add(step.concurrency_key)
        elif step.child == NONE and not step.is_passive(wall):  # a parent step's progress depends on its children
            return None
    # A paused run has left the queues of its keys, so it must be resumed first.
    if keys and (waits is None or run.paused):
        return None
    holders = [] if waits is None else waits.key_blockers(run.no, sorted(keys))
    if holders is None or not (blocked or holders):
        return None
    return sorted(blocked, key=lambda step: (step.scope, step.ordinal)), holders
