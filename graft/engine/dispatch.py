"""Assignment of queued steps to the members that have a free slot, and the handling of steps that none can run."""

from __future__ import annotations

from contextlib import closing
from itertools import islice

from graft.engine import batches, errors, steps
from graft.engine.graph import QueueLine, Requirements
from graft.engine.operations import releases
from graft.engine.records import NONE, Run, Step
from graft.engine.registries import apps
from graft.engine.scheduler import affinity, fairness, gates, machines, pools, queue_timeout, ranking
from graft.engine.scheduler.placement import Eligibility, Obstacle, find_obstacle, pick
from graft.engine.state import State
from graft.ids import StepKey
from graft.plan.apps import APP_SLOT
from graft.plan.error_types import UNPLACEABLE_ERROR
from graft.plan.named_queues import split_group_kind
from graft.statuses import GAVE_UP, PLACEABLE, UNPLACEABLE


def dispatch(s: State) -> None:
    """Assign free slots to queued steps, and strand those that no live member can run.

    Returns early if a start adds to the agenda, since that work may create the steps that are next.
    """
    if s.ledger.machines.reserved:
        _start_reserved(s)
        if s.agenda:
            return

    # There are two fast paths, for a single queued step and for a single run. Neither has to choose between runs.
    only = s.queue.only
    if only is not None and _start_only(s, *only[:2]):
        return
    if only is not None and _must_strand(s, only[0]):
        _place(s, *only[:2])
    else:
        s.queue.index_only()
        if _start_single_run(s):
            return

    while not (s.agenda or s.queue.is_empty()):
        lines, lacking_resources = _open_lines(s)
        if not lines:
            break
        if s.is_legacy_standalone:
            lines = {s.queue.first_by_kind(lines)}
        number = s.meta.next_position
        # If the step whose turn it is lacks resources, smaller ones could overtake it forever without a reservation.
        has_reserved = False
        if lacking_resources:
            has_reserved = machines.try_reserve(s, *s.queue.first(lines | lacking_resources, number, s.flows))
        if not has_reserved:
            _place(s, *s.queue.first(lines, number, s.flows))
    s.set_refill_timer()


def _start_reserved(s: State) -> None:
    """Start the steps whose reserved machines now have enough capacity."""
    for member, line, key in machines.ready(s):
        has_priorities = s.queue.has_priorities
        s.leave_queue(s.steps[key])
        _start_on(s, s.runs[key[0]], s.steps[key], member, line, has_priorities=has_priorities, is_reserved=True)


def _start_only(s: State, line: QueueLine, key: StepKey) -> bool:
    """Try to start the only queued step."""
    choice = s.placement.choice(line.requirements, s.members, s.meta.config)
    run = s.runs[key[0]]
    if not choice.is_placeable or (member := _member_for(s, run, line, choice)) is None:
        return False
    if line.uses and not all(pools.has_capacity(s, *claim) for claim in line.uses):
        return False
    s.queue.only = None
    _start_on(s, run, s.steps[key], member, line, has_priorities=False)
    return True


def _must_strand(s: State, line: QueueLine) -> bool:
    """Return whether the only queued step would be stranded right away, so that indexing it is needless."""
    if s.agenda or line.uses or s.strandings_left <= 0:
        return False
    return not s.placement.choice(line.requirements, s.members, s.meta.config).is_placeable


def _start_single_run(s: State) -> bool:
    """Start steps on the fast path for a single run. Return True if nothing else can start."""
    if s.agenda or (single := s.queue.single_run_line()) is None:
        return s.queue.is_empty()
    line, run = single[0], s.runs[single[1]]
    choice = s.placement.choice(line.requirements, s.members, s.meta.config)
    if not choice.is_placeable or line.requirements.affinity:  # a spread changes the choice with each start
        return False
    if (member := _member_for(s, run, line, choice)) is None:
        return True
    with closing(s.queue.pop_single_run()) as keys:
        for key in keys:
            _start_on(s, run, s.steps[key], member, line, has_priorities=False)
            if s.agenda or (member := _member_for(s, run, line, choice)) is None:
                break
    return not s.agenda or s.queue.is_empty()


def _member_for(s: State, run: Run, line: QueueLine, choice: Eligibility) -> str | None:
    """Pick the member for a run's next step, or return None if no slot is free."""
    if line.preferred is not None:
        choice = affinity.prefer(s, line, choice)
    return pick(line.requirements, choice, s.ledger, run.near, s.zones, run.home)


def _open_lines(s: State) -> tuple[set[int], set[int]]:
    """Return the lines that can start or must be stranded, and those that lack only machine resources."""
    queue = s.queue
    for requirements in list(queue.unclassified):
        queue.classify(requirements, s.placement.choice(requirements, s.members, s.meta.config))
    free: dict[str, set[str]] = {}  # members with a slot, by kind
    blocked, stranded, lacking_resources = list[set[int]](), set[int](), set[int]()
    for (kind, choice, needs), lines in queue.classes.items():
        if not choice.is_placeable:
            if s.strandings_left > 0 or batches.limit(s) is None:
                stranded |= lines
            else:
                blocked.append(lines)
                batches.defer(s)
            continue
        if choice.groups:
            if not choice.has_slot(s.ledger, kind):
                blocked.append(lines)
            continue
        if kind not in free:
            free[kind] = s.ledger.free_members(kind)
        if free[kind].isdisjoint(choice.members):
            blocked.append(lines)
        elif needs and not s.ledger.machines.with_capacity(free[kind].intersection(choice.members), needs):
            blocked.append(lines)
            lacking_resources |= lines
    if len(blocked) == len(queue.classes):
        return set(), set()
    pools.update_availability(s)
    open_lines = queue.unblocked.difference(*blocked) if blocked else queue.unblocked
    return open_lines | stranded if stranded else open_lines, lacking_resources & queue.unblocked


def _place(s: State, line: QueueLine, key: StepKey) -> None:
    """Start a step, or strand a batch of its line if no member can run it. The runs of an app may move instead."""
    choice = s.placement.choice(line.requirements, s.members, s.meta.config)
    if not choice.is_placeable:
        batch = s.queue.steps_in(line, s.strandings_left if batches.limit(s) else None)
        s.strandings_left -= len(batch)
        for queued in batch:
            step = s.steps[queued]
            if s.line_of(step) != line:
                continue  # its run has just moved
            if releases.may_follow(s, step):
                releases.move_to_current(s, s.run_of(step))
                s.queue.index_only()
                continue
            s.leave_queue(step)
            if obstacle := _fatal_obstacle(s, step):
                _give_up(s, step, obstacle)
            else:
                s.move(step, "strand", choice.reason)
                s.placement.strand(line.requirements, step)
                queue_timeout.follow_host_failure(s, step)
        return
    has_priorities, run = s.queue.has_priorities, s.runs[key[0]]
    s.leave_queue(s.steps[key])
    member = _member_for(s, run, line, choice)
    assert member is not None, f"{line} was open"
    _start_on(s, run, s.steps[key], member, line, has_priorities=has_priorities)


def _start_on(
    s: State, run: Run, step: Step, member: str, line: QueueLine, *, has_priorities: bool, is_reserved: bool = False
) -> None:
    """Start a dequeued step and charge its run for fair queueing. Regions and prices may override `member`.

    If the gate of its key has closed meanwhile, the step returns there instead.
    """
    if step.holds_key and not gates.try_start(s, step):
        return
    if is_reserved:
        ranking.record_reservation(s, step, member)
    elif ranking.applies(s, step):
        member = ranking.assign(s, step, line)
    if step.reserved_member:
        s.release_machine(step)
    steps.start(s, step, member, _assign_group(s, step, member, line))
    if step.affinity is not None:
        affinity.record_start(s, step, step.affinity)
    fairness.charge_tenant(s, run, step.priority, line)
    fairness.charge(s, run, has_priorities=has_priorities)


def _assign_group(s: State, step: Step, member: str, line: QueueLine) -> QueueLine:
    """Choose the group of workers for an app's step. Return its line with the kind of slot that it takes."""
    if line.requirements.kind[0] != APP_SLOT:
        return line
    choice = s.placement.choice(line.requirements, s.members, s.meta.config)
    if not (choice.groups or step.worker_queues):
        return line
    kind = choice.free_kind(s.ledger, member, line.requirements.kind)
    assert kind is not None, f"{member} has no slot for {line}"
    s.edit(step)
    _, step.worker_queues = split_group_kind(kind)
    return line._replace(requirements=line.requirements._replace(kind=kind))


def members_changed(s: State) -> None:
    """Recompute placement, and requeue stranded steps that can now run at their original positions."""
    s.placement.forget_choices()
    s.queue.forget_choices()
    s.zones = {member.id: member.zone for member in s.members.values()}
    if s.apps and apps.update_workers(s):
        gates.workers_changed(s)
        releases.retry_parked(s)
    review_stranded(s)
    machines.revalidate(s)


def review_stranded(s: State) -> None:
    """Bring a batch of stranded steps up to date with the members. The groups that need it get equal shares."""
    size = batches.limit(s)
    groups = sorted(group for group in s.placement.by_reason if size is None or _is_outdated(s, *group))
    batch: list[tuple[Requirements, StepKey]] = []
    for requirements, reason in groups[:size]:
        share = None if size is None else max(1, size // len(groups))
        entries = s.placement.by_reason[requirements, reason].entries()
        batch += ((requirements, key) for _, key in islice(entries, share))
    if len(batch) < sum(len(s.placement.by_reason[group]) for group in groups):
        batches.defer(s)
    for requirements, key in sorted(batch):
        _review(s, requirements, s.steps[key])


def _is_outdated(s: State, requirements: Requirements, reason: str) -> bool:
    """Return whether the steps that are stranded for a reason need a review. A new obstacle changes the reason."""
    choice = s.placement.choice(requirements, s.members, s.meta.config)
    # The requirements name the release and the queue, so one step stands for all.
    _, key = s.placement.by_reason[requirements, reason].first()
    return choice.is_placeable or choice.reason != reason or releases.may_follow(s, s.steps[key])


def _review(s: State, requirements: Requirements, step: Step) -> None:
    choice = s.placement.choice(requirements, s.members, s.meta.config)
    s.placement.discard(requirements, steps.key_of(step))
    if choice.is_placeable:
        s.move(step, "queue", "" if s.placement.pause_of(requirements) else PLACEABLE)
        s.enter_queue(step)
    elif _fatal_obstacle(s, step) or releases.may_follow(s, step):
        # It gives up or moves when it is dispatched, so not while its run is paused.
        s.move(step, "queue")
        s.enter_queue(step)
    else:
        s.edit(step)
        step.reason = choice.reason
        s.placement.strand(requirements, step)
    queue_timeout.follow_host_failure(s, step)


def release_offered(s: State) -> None:
    """Continue the runs that can use a release which has just connected or become current."""
    members_changed(s)
    gates.workers_changed(s)
    releases.retry_parked(s)


def _fatal_obstacle(s: State, step: Step) -> Obstacle | None:
    """Return the affinity obstacle at which an unplaceable step gives up, or None if it waits.

    An ordinary step fails only if the obstacle is permanent, so a planned failover fails no run. An undo or a check
    gives up at any obstacle, because it would block the cancellation or resolution that is the user's way out.
    """
    if step.affinity is None or s.release_name(s.run_of(step)):
        return None
    if (obstacle := find_obstacle(step.affinity.required.constraints, s.members)) is None:
        return None
    return obstacle if obstacle.is_permanent or s.graph_of(s.scope_of(step)).role != "body" else None


def _give_up(s: State, step: Step, obstacle: Obstacle) -> None:
    """Fail a dequeued step. An undo is parked instead, since only a user may abandon it."""
    if s.scope_of(step).of == NONE:
        error = errors.step_error(s, step, UNPLACEABLE_ERROR, f"{obstacle.cause}; {obstacle.remedy}")
        s.move(step, "strand", UNPLACEABLE + error.title)
        steps.finish(s, step, "failed", step.reason, error=error)
    else:
        s.move(step, "strand", f"{GAVE_UP}: {obstacle.cause}")
        step.error = errors.step_error(s, step, UNPLACEABLE_ERROR, obstacle.cause)
        step.due = step.deadline = 0
        s.call_hook("give_up", s.run_of(step), step)
