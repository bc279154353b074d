"""The steps, runs, schedules and triggers that await user action."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

import msgspec
from attrs import evolve

from graft.agent_step_records import AGENT_LABEL
from graft.api.runs import BLOCKING_KINDS, END_CURSOR, InboxItem
from graft.engine.backlog import rows
from graft.engine.contested_keys import concurrent_tasks
from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.reason_formatting import display_reason
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.lateness import describe_run
from graft.engine.operations import item_keys
from graft.engine.operations.releases import awaits_code
from graft.engine.records import NONE, NOTICED, Meta, Run, Schedule, Step
from graft.engine.state import BLOCKED, State
from graft.engine.suspects import PAUSED, is_suspect_in
from graft.formatting import counted
from graft.namespaces import belongs_to, namespace_of, unqualified
from graft.plan.actions import WaitAction
from graft.plan.apps import FIX_RELEASE_HINT, is_worker_loss, release_of, start_worker_hint
from graft.plan.calls import is_function, item_keys_hint, parked_by_exception_hint
from graft.plan.error_types import MISSING_FILES
from graft.plan.hooks import LATE_EVENT
from graft.plan.types import render_type
from graft.reasons import parse_reason
from graft.service.queries.deferred_failures import failure_warning
from graft.service.queries.missing_workers import describe_absence, unserved_lines
from graft.service.queries.result_use import expected_result
from graft.service.queries.run_views import digest_problems, notice_path, step_reason
from graft.statuses import (
    FINAL,
    GAVE_UP,
    INTERNAL,
    MANUAL,
    MAY_BE_UNDONE,
    NEEDS_KEYS,
    NEEDS_VERSION,
    PAUSES,
    POSSIBLE_EFFECT,
    STORE_FULL,
)

WebhookUrl = Callable[[str, str], str]  # (run id, step path) -> webhook URL

REVIEW: Final = (
    f"{display_reason(f'paused {MAY_BE_UNDONE}')}; use `graft unpause` if none was, or else `graft cancel` and start a "
    "run with a new id"
)
KEYS_REVIEW: Final = (
    f"{display_reason(f'paused {NEEDS_KEYS}')}; choose `old` if the lost messages are being repeated in their order, "
    "or else `new`"
)
MAY_BE_LOST: Final = "; if it was sent before the restore or forced failover, send it again"
MAX_RECENT_BATCHES: Final = 500  # of a run's events, which are searched for the time at which a step was parked
MAX_NAMED_STEPS: Final = 5
SAME_LOSS_MS: Final = 60_000  # A restarted container may have the same host name and PID.
PROCESSES_HINT: Final = (
    "if a task crashes its worker or holds the GIL, `graft worker --processes N` confines that to its own step"
)


def urgency(item: InboxItem) -> int:
    """Return 0 for a failure, 1 for another decision, and 2 for a wait that can end without one."""
    if item.kind in BLOCKING_KINDS or item.parks_run:
        return 0
    return 2 if item.kind in ("no_worker", "unplaceable", "signal", LATE_EVENT) else 1


def most_urgent(items: Iterable[InboxItem], limit: int | None) -> list[InboxItem]:
    """Choose the oldest item of each flow and kind, and then the most urgent ones, with flows and kinds in turns."""
    seen = Counter[tuple[str, str]]()
    ranked = []
    for item in sorted(items, key=lambda item: item.since):
        turn = seen[item.name, item.kind]
        seen[item.name, item.kind] += 1
        ranked.append(((turn > 0, urgency(item), turn), item))
    return [item for _, item in sorted(ranked, key=lambda pair: pair[0])[:limit]]


def paused_runs(values: Values, runs: Iterable[Run]) -> Iterator[InboxItem]:
    """Yield an item for each of `runs` whose pause only a user can end."""
    for run in runs:
        if run.status in FINAL or run.paused not in (MANUAL, INTERNAL, STORE_FULL):
            continue
        since = run.pauses[-1][0] if run.pauses else run.started_wall
        if run.paused == INTERNAL:
            reason = f"paused by {PAUSES[INTERNAL]}; use `graft resume` or `graft cancel`"
            yield InboxItem(run.id, run.name, "", "quarantined", reason, since)
        elif run.paused == STORE_FULL:
            reason = (
                "paused because the store is nearly full; free disk space, use `graft prune` or raise `storage.quota`"
            )
            yield InboxItem(run.id, run.name, "", STORE_FULL, reason, since)
        elif run.pause_note == NEEDS_KEYS:
            yield InboxItem(run.id, run.name, "", "paused", KEYS_REVIEW, since)
        elif item_keys.is_asked(run):
            yield InboxItem(run.id, run.name, "", "paused", f"paused {run.pause_note}; {item_keys_hint(run.id)}", since)
        elif run.pause_note == MAY_BE_UNDONE:
            yield InboxItem(run.id, run.name, "", "paused", _describe_review(values, run), since)
        else:
            manual = f"paused {run.pause_note or 'by a user'}; use `graft unpause` or `graft cancel`"
            yield InboxItem(run.id, run.name, "", "paused", manual, since)


def _describe_review(values: Values, run: Run) -> str:
    """Return what an operator has to check before a run continues after a restore or a forced failover."""
    journals = filter(None, map(values.journal, values.async_scopes(run.no)))
    groups = [tasks for tasks in map(concurrent_tasks, journals) if tasks is not None]
    if not groups:
        return REVIEW
    warning = f"{REVIEW}; its concurrent branches may exchange the idempotency keys of their next steps"
    names = sorted({f"`{name}`" for tasks in groups for name in tasks})
    if not names:
        return warning
    return f"{warning}, such as those of {', '.join(names)}"


def noticed_runs(view: StateView, namespace: str | None) -> Iterator[Run]:
    """Yield a namespace's runs that have notices lazily, newest first."""
    for _, number in view.pages("keys", *NOTICED, group=NOTICED[0][:8], reverse=True):
        run = view.run(int.from_bytes(number, "big"))
        if run is not None and belongs_to(namespace, run.id):
            yield run


def run_notices(paths: Paths, runs: Iterable[Run]) -> Iterator[InboxItem]:
    for run in runs:
        for notice in run.notices:
            path = notice_path(paths, run, notice)
            returns = "any" if notice.kind == POSSIBLE_EFFECT else ""
            item = InboxItem(run.id, run.name, path, notice.kind, notice.text, notice.since, returns=returns)
            yield evolve(item, is_notice=True, problems_digest=digest_problems(run))


def late_runs(view: StateView, namespace: str | None) -> Iterator[InboxItem]:
    """Yield an item for each unfinished run of a namespace that its `late` hook reports, lazily and oldest first."""
    for row in view.index(rows.LATE_RUNS):
        run = view.run(rows.run_of(row))
        if run is not None and belongs_to(namespace, run.id):
            text = f"{describe_run(run)} after the deadline of its `late` hook"
            yield InboxItem(run.id, run.name, "", LATE_EVENT, text, run.late_at + view.meta().clock_offset)


def paused_firings(view: StateView, schedules: Iterable[Schedule]) -> Iterator[InboxItem]:
    """Yield an item for each schedule and trigger that a restore or a forced failover has paused."""
    if not (since := view.meta().failover_at):
        return
    for schedule in schedules:
        if schedule.paused == PAUSED:
            yield InboxItem("", schedule.flow, unqualified(schedule.name), "schedule", display_reason(PAUSED), since)
    for trigger in view.triggers():
        if trigger.problem == PAUSED:
            yield InboxItem("", trigger.flow, unqualified(trigger.name), "trigger", display_reason(PAUSED), since)


def _parked_items(
    view: StateView, values: Values, paths: Paths, run: Run, steps: Iterable[Step]
) -> Iterator[tuple[Step, InboxItem]]:
    """Yield a run's parked steps with their items."""

    def item(step: Step, since: int) -> InboxItem:
        path = paths.path(run.no, step.scope, step.ordinal)
        node = paths.node(values.scope(run.no, step.scope), step.ordinal)
        parks_run = awaits_code(step, node)
        parking = values.scope(run.no, step.scope).parking
        if parking is not None and is_function(node) and step.error is not None:
            hint = parked_by_exception_hint(unqualified(run.id), is_app=bool(step.release))
            message_path = paths.path(run.no, step.scope, parking.message) if parking.message else ""
            text = f"{step.error.title}; {hint}"
            return InboxItem(
                run.id, run.name, path, "exception", text, since, parks_run=True, message_path=message_path
            )
        # The step's reason has only the start of the cause, and its error has all of it.
        if step.release and parks_run:
            cause = parse_reason(step.reason).parking_cause if step.error is None else step.error.title
            text = f"release {step.release} cannot continue it: {cause}; {FIX_RELEASE_HINT}"
            text = cause if cause.startswith(NEEDS_VERSION) else text
            return InboxItem(run.id, run.name, path, "unreplayable", text, since, parks_run=True)
        reason = step_reason(view, step)
        if parks_run and step.error is not None and (whole := f"{GAVE_UP}: {step.error.title}").startswith(step.reason):
            reason = whole
        if step.error is not None and step.error.type == MISSING_FILES:
            reason = "; ".join(filter(None, (f"{GAVE_UP}: {step.error.title}", step.error.detail)))
        return InboxItem(run.id, run.name, path, "parked", reason, since, parks_run=parks_run)

    for step, since in _date_steps(view, run, steps):
        yield step, item(step, since)


def _uncertain_items(
    view: StateView, values: Values, paths: Paths, run: Run, steps: Iterable[Step]
) -> Iterator[InboxItem]:
    for step, since in _date_steps(view, run, steps):
        scope = values.scope(run.no, step.scope)
        returns = ""
        if scope.of == NONE:  # An undo has no result.
            returns = expected_result(values.graph(scope).block, paths.node(scope, step.ordinal))
        path = paths.path(run.no, step.scope, step.ordinal)
        yield InboxItem(run.id, run.name, path, "doubt", step_reason(view, step), since, returns=returns)


def _date_steps(view: StateView, run: Run, steps: Iterable[Step]) -> Iterator[tuple[Step, int]]:
    """Yield each step with the time at which it got its status, or with its start if that is not a recent event."""
    undated = {(step.scope, step.ordinal, step.status): step for step in steps}
    for batch in islice(view.history_before(run, END_CURSOR), MAX_RECENT_BATCHES):
        for event in batch.events:
            if (step := undated.pop((event.scope, event.ordinal, event.kind), None)) is not None:
                yield step, batch.wall
        if not undated:
            return
    for step in undated.values():
        yield step, step.started_wall


def _explain_worker_loss(items: list[InboxItem]) -> Iterator[InboxItem]:
    """Add to the items of the steps that gave up with one worker the names of the others, and the remedy."""
    losses: list[list[InboxItem]] = []
    for item in sorted(items, key=lambda item: (item.since, item.run_id, item.path)):
        if not losses or item.since - losses[-1][0].since > SAME_LOSS_MS:
            losses.append([])
        losses[-1].append(item)
    for loss in losses:
        for item in loss:
            others = islice((other for other in loss if other is not item), MAX_NAMED_STEPS)
            names = ", ".join(f"{unqualified(other.run_id)}/{other.path}" for other in others)
            if (unnamed := len(loss) - 1 - MAX_NAMED_STEPS) > 0:
                names += f" and {unnamed} more"
            together = f"; it was lost together with {names}" if names else ""
            yield evolve(item, ask=f"{item.ask}{together}; {PROCESSES_HINT}")


def _stranded_item(view: StateView, paths: Paths, run: Run, steps: Sequence[Step]) -> InboxItem:
    """Return one item for the steps of a run that nothing can run, all for the same reason."""
    first = min(steps, key=lambda step: (step.scope, step.ordinal))
    path = paths.path(run.no, first.scope, first.ordinal)
    since = first.started_wall or run.started_wall
    reason = first.reason + (f" (also {counted(len(steps) - 1, 'other step')})" if len(steps) > 1 else "")
    release = release_of(run.name, run.base)
    if release is None:
        text = f"{reason}; start a member that can run it, or use `graft cancel`"
        return InboxItem(run.id, run.name, path, "unplaceable", text, since)

    # The function of an async flow may have started long before the last worker left.
    if (app := view.app(release.app)) is not None and app.vacant_since:
        since = max(since, app.vacant_since + view.meta().clock_offset)
    text = f"{parse_reason(reason).detail}; {start_worker_hint(unqualified(release.app), reason)}"
    return InboxItem(run.id, run.name, path, "no_worker", text, since)


def unserved_gates(state: State, run_id: str) -> Iterator[InboxItem]:
    """Yield an item for the first run of each line that waits for a worker at a gate, or only for `run_id`."""
    for line, run in unserved_lines(state):
        if run_id in ("", run.id):
            text = f"{describe_absence(line)}; {start_worker_hint(unqualified(line.app))}"
            yield InboxItem(run.id, run.name, "", "no_worker", text, run.started_wall)


def _has_run_agent(values: Values, step: Step) -> bool:
    """Return whether the async flow that has called a step has also run an agent."""
    journal = values.graph(values.scope(step.run, step.scope)).journal
    templates = () if journal is None else journal.templates.values()
    return any(AGENT_LABEL in dict(template.plan.root.nodes[0].labels) for template in templates)


def waiting_steps(
    view: StateView, values: Values, paths: Paths, steps: Iterable[Step], address_of: WebhookUrl | None
) -> Iterator[InboxItem]:
    """Yield the inbox items among `steps`, which must include their runs' waiting and uncertain steps.

    Signal waits are listed if webhooks are enabled, so that a user can pass the URL on to the sender, and in suspect
    runs, whose signals may have been lost. The unplaceable steps of a run share one item for each reason, so that a
    wide map does not crowd out the rest. Those with a timeout are omitted, since they fail without an operator.
    """
    meta = view.meta()
    stranded = defaultdict[tuple[int, str], list[Step]](list)
    uncertain = defaultdict[int, list[Step]](list)
    parked = defaultdict[int, list[Step]](list)
    warnings: dict[int, str] = {}  # by run, for all its approvals

    # A wait is an item by itself. The other steps are grouped first, since their items depend on each other.
    for step in steps:
        if step.status not in BLOCKED:
            continue
        run = values.run(step.run)
        if step.awaits_answer:
            item = _wait_item(view, values, paths, meta, run, step, address_of, warnings)
            if item is not None:
                yield item
        elif State.is_stranded(step) and step.needs_user:
            stranded[run.no, step.reason].append(step)
        elif step.status == "uncertain" and step.child != NONE and values.scope(run.no, step.child).status != "ended":
            continue  # its check is still running
        elif step.status == "uncertain":
            uncertain[run.no].append(step)
        elif State.is_parked(step):
            parked[run.no].append(step)

    for no, group in uncertain.items():
        yield from _uncertain_items(view, values, paths, values.run(no), group)
    yield from _parked_items_of_runs(view, values, paths, parked)
    for (no, _), group in stranded.items():
        yield _stranded_item(view, paths, values.run(no), group)


def _wait_item(
    view: StateView,
    values: Values,
    paths: Paths,
    meta: Meta,
    run: Run,
    step: Step,
    address_of: WebhookUrl | None,
    warnings: dict[int, str],
) -> InboxItem | None:
    """Return the item for an approval, or for a signal wait that is listed. `warnings` is a cache, by run."""
    key = (step.run, step.scope, step.ordinal)
    wait = paths.node(values.scope(run.no, step.scope), step.ordinal).action
    if not isinstance(wait, WaitAction):
        return None
    until = step.wake + meta.clock_offset if step.wake else None

    if not wait.signal:
        if run.no not in warnings:
            warnings[run.no] = failure_warning(view, paths, run)
        ask = msgspec.json.decode(view.question(*key) or b'""', type=str)
        if warnings[run.no]:
            ask += f"\n\nwarning: {warnings[run.no]}"
        return InboxItem(
            run.id,
            run.name,
            paths.path(*key),
            "approval",
            ask,
            step.started_wall,
            until,
            {field.name: render_type(field.type) for field in wait.fields},
            wait.by,
            has_conversation=_has_run_agent(values, step),
        )

    if parse_reason(step.reason).subkind == "request":
        return None  # it has no webhook, and a caller repeats a request that was lost
    is_suspect = is_suspect_in(meta, run)
    if address_of is None and not is_suspect:
        return None
    path = paths.path(*key)
    lost = wait.signal if is_suspect else ""
    ask = f"waits for the signal {wait.signal}{MAY_BE_LOST if lost else ''}"
    address = "" if address_of is None else address_of(run.id, path)
    return InboxItem(run.id, run.name, path, "signal", ask, step.started_wall, until, address=address, lost_signal=lost)


def _parked_items_of_runs(
    view: StateView, values: Values, paths: Paths, parked: dict[int, list[Step]]
) -> Iterator[InboxItem]:
    """Yield the items of each run's parked steps. Those that lost a worker come last, since they name each other."""
    by_lost_worker = defaultdict[tuple[str, str], list[InboxItem]](list)
    for no, group in parked.items():
        for step, item in _parked_items(view, values, paths, values.run(no), group):
            if step.error is not None and is_worker_loss(step.error):
                by_lost_worker[namespace_of(item.run_id), step.error.title].append(item)
            else:
                yield item
    for items in by_lost_worker.values():
        yield from _explain_worker_loss(items)
