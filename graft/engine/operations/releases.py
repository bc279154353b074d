"""Moves of an app's runs from one release to another.

A move changes only the run's base, and has its async flows replay. The plan stays, and with it the params, the timeout,
the hooks and the approvals. An attempt in progress finishes on the release that it started on (`Step.release`).
Only a task that was started alone also takes the new plan (`graft.engine.operations.task_options`).

Moves are lazy, so a release costs nothing per sleeping run, and one that is rolled back in time never sees them. A run
moves to the current release when it needs a worker and its own release has none, or when a user asks for it.

A step that its release cannot continue is parked. Its run then tries each release that has been *offered* since it last
moved: one that has gained a worker or become current. It tries its own release again if that has gained a flow. This
ends, because only outside events make offers.

No run moves to a withdrawn release. A candidate takes only its own runs (`Run.candidate`) that another release cannot
continue, since it may be the only one that can replay them, or read their params.
"""

from __future__ import annotations

from graft.engine import batches, calls, steps
from graft.engine.commands import MoveRun
from graft.engine.operations import task_options
from graft.engine.records import NONE, Release, Run, Step
from graft.engine.scheduler import fairness
from graft.engine.scheduler.wait_index import PARKED
from graft.engine.state import State
from graft.namespaces import unqualified
from graft.plan import ErrorRecord, Node
from graft.plan.apps import REPLAY, AppRelease, app_base, release_key, release_of, slot_kind
from graft.plan.calls import is_function
from graft.plan.named_queues import DEFAULT_QUEUE, serving_kinds
from graft.statuses import EXCEPTION_GAVE_UP, FINAL, MOVED, RELEASE_GAVE_UP


def _current_release(s: State, run: Run) -> Release | None:
    """Return the current release of a run's app, unless the run belongs to that."""
    own = release_of(run.name, run.base)
    app = None if own is None else s.apps.get(own.app)
    if own is None or app is None or app.current == own.release:
        return None
    return s.releases[release_key(app.name, app.current)]


def is_behind(s: State, run: Run) -> bool:
    """Return whether a run belongs to a release of an app other than the current one."""
    return _current_release(s, run) is not None


def may_follow(s: State, step: Step) -> bool:
    """Return whether the run of a step that has no worker should continue on the current release."""
    run = s.run_of(step)
    own = release_of(run.name, run.base)
    node = s.node_of(step)
    return own is not None and fallback(s, own, s.queue_of(step, node), is_function=is_function(node)) != own


def fallback(s: State, own: AppRelease, queue: str, *, is_function: bool) -> AppRelease:
    """Return the release on which the steps of a queue wait or run if no worker of their own release takes them.

    A run cannot move back, so it leaves a release that still has workers only for one that serves the queue.
    """
    app = s.apps.get(own.app)
    if app is None or not _has_workers(s, current := AppRelease(own.app, app.current)):
        return own
    if own.release == app.candidate and app.awaited_since:
        return own
    if is_function or not _has_workers(s, own) or _serves(s, current, queue):
        return current
    return own


def _has_workers(s: State, release: AppRelease) -> bool:
    record = s.releases.get(release_key(*release))
    return record is not None and record.has_workers


def _serves(s: State, release: AppRelease, queue: str) -> bool:
    kind = slot_kind(*release, is_function=False)
    members = (member for member in s.members.values() if member.live and not member.standby)
    return any(serving_kinds(member.slots, kind, queue or DEFAULT_QUEUE) for member in members)


def move_to_current(s: State, run: Run, why: str = "") -> None:
    """Move a live run to the current release. This does nothing to other runs, or to one that is there already."""
    if (current := _current_release(s, run)) is not None:
        _move(s, run, current, why)


def move_on_request(s: State, command: MoveRun) -> str | None:
    run = s.runs.get(command.run)
    if run is None or run.status in FINAL:
        return "the run has ended"
    if command.generation not in (0, run.generation):
        return "the run has another generation"
    if (own := release_of(run.name, run.base)) is None:
        return "it is not a run of an app"
    if command.release and command.release != s.apps[own.app].current:
        return f"release {command.release} is no longer the current one"
    move_to_current(s, run, command.note)
    return None


def _move(s: State, run: Run, release: Release, why: str = "") -> None:
    live = [step for step in s.steps_of_run(run.no) if step.status not in FINAL]
    # The line of a step depends on its run's base, so these leave their lines before that changes.
    waiting = [step for step in live if step.status == "queued" or s.is_stranded(step)]
    for step in waiting:
        steps.leave_queue(s, step)

    s.edit(run)
    run.base = app_base(unqualified(release.app), release.release)
    run.moved = fairness.next_number(s)
    reason = f"{MOVED}{release.release} {why}".rstrip()
    if run.status == "running" and not run.paused:
        run.reason = reason
        s.record_event(run.no, 0, NONE, run.status, reason, run.generation)

    for step in waiting:
        if step.status != "queued":
            s.move(step, "queue", reason)
        s.enter_queue(step)
    for step in live:
        if awaits_release(s, step):
            steps.renew(s, step, reason)
    for scope in s.scopes_of_run(run.no):
        if scope.history is not None and scope.status != "ended":
            calls.replay(s, scope)
    task_options.follow_release(s, run)


# Steps that a release cannot continue


def awaits_code(step: Step, node: Node) -> bool:
    """Return whether a step of any run is parked because the code cannot continue it, which parks the run."""
    if not State.is_parked(step) or step.error is None:
        return False
    return is_function(node) or (bool(step.release) and step.error.type == REPLAY)


def awaits_release(s: State, step: Step) -> bool:
    """Return whether a step is parked because of the code of its release."""
    return bool(step.release) and awaits_code(step, s.node_of(step))


def _untried_release(s: State, run: Run) -> Release | None:
    """Return the release with workers that was offered since the run last moved: the current one, or the latest."""
    own = release_of(run.name, run.base)
    assert own is not None, f"{run} is not a run of an app"
    app = s.apps[own.app]

    def is_offered(release: Release) -> bool:
        if release.release == own.release:
            return release.extended > run.moved
        if release.takes_runs:
            return release.offered > run.moved
        return release.release == app.candidate == run.candidate

    offers = [release for release in s.releases_of(own.app) if release.has_workers and is_offered(release)]
    if s.scopes[run.no, 0].parking is not None:
        # An earlier release may lack `on_error="park"`, and would fail the run.
        offers = [offer for offer in offers if offer.release == app.current]
    return max(offers, key=lambda offer: (offer.release == app.current, offer.offered), default=None)


def handle_refusal(s: State, item: tuple[Step, ErrorRecord]) -> None:
    """Park a step that its release could not continue, unless another can try. This handles `steps.REFUSED`."""
    step, error = item
    run = s.run_of(step)
    has_moved = step.release != s.release_name(run)
    if not has_moved and (untried := _untried_release(s, run)) is not None:
        _move(s, run, untried)
        has_moved = True
    step.is_resumed = False
    if has_moved:
        steps.refund(s, step, f"{MOVED}{s.release_name(run)}")
        task_options.follow_release(s, run)
        return
    step.error = error
    has_raised = s.scope_of(step).parking is not None and is_function(s.node_of(step))
    prefix = EXCEPTION_GAVE_UP if has_raised else RELEASE_GAVE_UP
    steps.park(s, step, f"{prefix}{error.title}"[: calls.MAX_REASON])


def retry_parked(s: State) -> None:
    """Move the runs that wait for another release, after one has been offered."""
    for step in batches.start_scan(s, PARKED):
        try_other_release(s, step)


def try_other_release(s: State, step: Step) -> None:
    """Move the run of a parked step if it waits for a release, and one has been offered."""
    if awaits_release(s, step) and (untried := _untried_release(s, s.run_of(step))) is not None:
        _move(s, s.run_of(step), untried)
