"""Placement of steps on members, as a pure function of the state.

Queued steps are grouped into lines by their requirements and pool claims, which avoids head-of-line blocking. The
eligible members are cached until membership changes, so dispatch cost does not grow with the backlog.

The least loaded member with a free slot wins. Within `SLACK`, the member that ran the run's latest step is preferred,
then its zone. Stronger locality was rejected because map items would pile up on one member. Until a step has succeeded,
ties go to the member that led when the run started, whose results need no round trip to reach the log.

Steps that no live member could run are stranded until membership changes. Draining members count as eligible here.
Required affinity rules that waiting alone cannot satisfy are an *obstacle*. A member that is down or draining is
expected back, so it is not one.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from graft.engine.graph import ELSEWHERE, JOB, Requirements
from graft.engine.records import (
    ANY_EXECUTOR,
    MOCK_EXECUTOR,
    ClusterConfig,
    Constraint,
    Member,
    QueuePause,
    Rules,
    Scope,
    Spread,
    Step,
)
from graft.engine.scheduler.ordered import Ordered
from graft.engine.scheduler.slot_ledger import MAX_JOBS, TOTAL, SlotLedger
from graft.ids import ScopeKey, StepKey
from graft.namespaces import unqualified
from graft.plan.apps import APP_SLOT, RELEASE_NAME, AppRelease, missing_flow_slot, slot_kind, split_slot_kind
from graft.plan.named_queues import DEFAULT_QUEUE, queue_key, serving_kinds, split_group_kind
from graft.plan.quantities import Amounts, render_amounts
from graft.statuses import HOSTS_FAIL, NO_APP_WORKER, QUEUE_PAUSED, SERVES_QUEUE, UNPLACEABLE

SLACK: Final = 1  # extra attempts tolerated for locality
ANY: Final = "*"  # in `runs_on`: matches any label value
MAX_NAMED: Final = 3  # members listed in a message
_NO_WORKER: Final = ("a worker",)


class Eligibility(msgspec.Struct, frozen=True):
    """The members that meet some requirements, or the reason why none does."""

    members: tuple[str, ...]  # sorted; excludes draining members
    is_placeable: bool
    reason: str = ""
    # If an app's workers have chosen queues: the members and kinds of slot that can serve the step, the best first.
    groups: tuple[tuple[str, str], ...] = ()

    def free_kind(self, ledger: SlotLedger, member: str, kind: str) -> str | None:
        """Return the kind of slot that a step of `kind` would take on an eligible member, or None if none is free."""
        if not self.groups:
            return kind if ledger.has_slot(member, kind) else None
        return next((group for owner, group in self.groups if owner == member and ledger.has_slot(owner, group)), None)

    def has_slot(self, ledger: SlotLedger, kind: str) -> bool:
        """Return whether any of the members has a free slot for a step of `kind`."""
        return any(self.free_kind(ledger, member, kind) for member in self.members)


class Placement:
    """An index of eligible members and stranded steps, by requirements."""

    def __init__(self, scopes: Mapping[ScopeKey, Scope], pauses: Mapping[str, QueuePause]) -> None:
        self._scopes = scopes
        self._pauses = pauses
        self.stranded: dict[Requirements, dict[StepKey, str]] = {}  # with their reasons
        # The same steps, in the order in which they return to the queue: by priority, and then the oldest run first.
        self.by_reason: dict[tuple[Requirements, str], Ordered[StepKey, None]] = {}
        self._choices: dict[Requirements, Eligibility] = {}

    def forget_choices(self) -> None:
        """Clear the cache. Call this when a member, the minimum version or the pause of a queue changes."""
        self._choices.clear()

    def pause_of(self, requirements: Requirements) -> QueuePause | None:
        """Return the pause that holds the steps with these requirements, if any. Flow functions are in no queue."""
        release = split_slot_kind(requirements.kind) if self._pauses else None
        if release is None or requirements.kind == slot_kind(*release, is_function=True):
            return None
        return self._pauses.get(queue_key(release.app, requirements.queue))

    def choice(
        self, requirements: Requirements, members: Mapping[str, Member], config: ClusterConfig | None
    ) -> Eligibility:
        choice = self._choices.get(requirements)
        if choice is None:
            choice = self.peek(requirements, members, config)
            if not requirements.affinity:  # such requirements vary by run, so the cache would grow without bound
                self._choices[requirements] = choice
        return choice

    def peek(
        self, requirements: Requirements, members: Mapping[str, Member], config: ClusterConfig | None
    ) -> Eligibility:
        """Return the eligible members without updating the cache."""
        if (pause := self.pause_of(requirements)) is not None:
            return Eligibility((), is_placeable=True, reason=describe_pause(pause))
        choice = self._apply_rules(requirements, members, config)
        return _spare_voters(choice, members) if requirements.spares_voters else choice

    def _apply_rules(
        self, requirements: Requirements, members: Mapping[str, Member], config: ClusterConfig | None
    ) -> Eligibility:
        min_version = 0 if config is None else config.min_version
        choice = self._choices.get(requirements) or choose(requirements, members.values(), min_version)
        if requirements.affinity and requirements.stays_on in choice.members:
            return Eligibility((requirements.stays_on,), is_placeable=True)
        if not (requirements.spreads and choice.members):
            return choice
        # Members that are down count too, or an outage would silently put two replicas in one zone.
        candidates = [
            member
            for member in members.values()
            if not (member.draining or member.standby or unmet_requirements(member, requirements, min_version))
            and requirements.admits(member)
        ]
        for spread in requirements.spreads:
            candidates = self.least_used(spread, candidates)
        ids = sorted(member.id for member in candidates)
        available = tuple(id for id in ids if id in choice.members)
        reason = (
            "" if available else f"its spread waits for {_list_members(ids)} to come back, or be drained or removed"
        )
        return Eligibility(available, is_placeable=True, reason=reason)

    def least_used(self, spread: Spread, members: list[Member]) -> list[Member]:
        """Return the members whose domain has the fewest steps. Those without a zone count only if none has one."""
        stored = self._scopes[spread.run, spread.scope].spread_counts
        counts = {domain: count for name, over, domain, count in stored if (name, over) == (spread.name, spread.over)}
        members = [member for member in members if spread.domain_of(member)] or members
        least = min((counts.get(spread.domain_of(member), 0) for member in members), default=0)
        return [member for member in members if counts.get(spread.domain_of(member), 0) == least]

    def strand(self, requirements: Requirements, step: Step) -> None:
        key = (step.run, step.scope, step.ordinal)
        self.stranded.setdefault(requirements, {})[key] = step.reason
        self.by_reason.setdefault((requirements, step.reason), Ordered()).put(key, None, -step.priority)

    def discard(self, requirements: Requirements, key: StepKey) -> None:
        """Remove a stranded step, if present."""
        reason = self.stranded.get(requirements, {}).pop(key, None)
        if reason is None:
            return
        self.by_reason[requirements, reason].remove(key)
        if not self.by_reason[requirements, reason]:
            del self.by_reason[requirements, reason]
        if not self.stranded[requirements]:
            del self.stranded[requirements]


def choose(requirements: Requirements, members: Collection[Member], min_version: int) -> Eligibility:
    """Find the eligible members. If no member is live, steps stay queued instead of being stranded."""
    live = sorted((member for member in members if member.live and not member.standby), key=lambda member: member.id)
    if not live:
        return Eligibility((), is_placeable=True)
    lacks = {member.id: unmet_requirements(member, requirements, min_version) for member in live}
    if (release := split_slot_kind(requirements.kind)) is not None:
        return _choose_relays(requirements, release, live, lacks)

    if requirements.affinity and requirements.affinity.has_constraints:
        live = [member for member in live if requirements.admits(member)]
        lacks = {member.id: lacks[member.id] for member in live}
        if all(lacks.values()):  # This includes the case that the rules admit no live member.
            reason = UNPLACEABLE + _describe_constraints(requirements.affinity, members, lacks)
            return Eligibility((), is_placeable=False, reason=reason)

    capable = [member for member in live if not lacks[member.id]]
    if not capable:
        reason = UNPLACEABLE + _describe_unmet(lacks) + _describe_largest(live, requirements.needs)
        return Eligibility((), is_placeable=False, reason=reason)
    return _choose_available(capable)


def _choose_available(capable: Sequence[Member]) -> Eligibility:
    """Choose among the capable members. A step stays queued while they drain, but is stranded if their hosts fail."""
    accepting = [member for member in capable if not (member.draining or member.stopping)]
    available = tuple(member.id for member in accepting if not member.host_failure)
    if accepting and not available:
        failing = _list_members([member.id for member in accepting])
        return Eligibility((), False, f"{UNPLACEABLE}{HOSTS_FAIL}{failing}: {accepting[0].host_failure}")
    return Eligibility(available, is_placeable=True)


def _spare_voters(choice: Eligibility, members: Mapping[str, Member]) -> Eligibility:
    """Exclude the voters while one of them is down."""
    down = sorted(member.id for member in members.values() if member.is_voter and (member.stopping or not member.live))
    if not (down and choice.members):
        return choice
    others = tuple(id for id in choice.members if not members[id].is_voter)
    reason = (
        "" if others else f"it may have killed its members, so it waits briefly for {_list_members(down)} to come back"
    )
    return Eligibility(others, is_placeable=True, reason=reason)


def describe_pause(pause: QueuePause) -> str:
    """Return the reason of a step in a paused queue."""
    remedy = f"graft queue resume {pause.queue} --app {unqualified(pause.app)}"
    return f"{QUEUE_PAUSED}{pause.queue}, {pause.note}; continue it with `{remedy}`"


def _choose_relays(
    requirements: Requirements, release: AppRelease, live: Sequence[Member], lacks: Mapping[str, tuple[str, ...]]
) -> Eligibility:
    """Choose among the members that have a worker of a release. A draining one serves if no other can."""
    capable = [member for member in live if not lacks[member.id]]
    if not capable:
        flow = next((unmet[0] for unmet in lacks.values() if unmet != _NO_WORKER), None)
        problem = _describe_absence(requirements, release, live) if flow is None else f"has imported {flow}"
        reason = f"{UNPLACEABLE}{NO_APP_WORKER}{unqualified(release.app)}, release {release.release}, {problem}"
        return Eligibility((), is_placeable=False, reason=reason)
    staying = [member for member in capable if not member.stopping]
    accepting = [member for member in staying if not member.draining]
    chosen = accepting or staying
    groups = tuple((member.id, kind) for member in chosen for kind in _capable_kinds(member, requirements))
    if all(kind == requirements.kind for _, kind in groups):
        groups = ()
    return Eligibility(tuple(member.id for member in chosen), is_placeable=True, groups=groups)


def _capable_kinds(member: Member, requirements: Requirements) -> list[str]:
    """Return the kinds of a member's slots whose workers have the queue and the flow of an app's step."""
    kinds = serving_kinds(member.slots, requirements.kind, requirements.queue)
    flow = dict(requirements.labels).get("flow")
    return [kind for kind in kinds if flow is None or missing_flow_slot(kind, flow) not in member.slots]


def _describe_absence(requirements: Requirements, release: AppRelease, live: Sequence[Member]) -> str:
    """Complete the reason of a step whose queue has no worker. Only an app that uses queues is told about them."""
    slots = [entry for member in live for entry in member.slots]
    kinds = {split_group_kind(name)[0] for name, count in slots if count}
    queue = requirements.queue
    if queue == DEFAULT_QUEUE and requirements.kind not in kinds:
        return "is connected"
    for other in sorted(filter(None, map(split_slot_kind, kinds))):
        is_release = other.app == release.app and RELEASE_NAME.fullmatch(other.release)
        if is_release and serving_kinds(slots, slot_kind(*other, is_function=False), queue):
            return f"{SERVES_QUEUE}{queue} (its workers have the release {other.release})"
    return SERVES_QUEUE + queue


def unmet_requirements(member: Member, requirements: Requirements, min_version: int) -> tuple[str, ...]:
    """Return the requirements that a member does not meet."""
    kind, required, needs, _ = requirements
    slots, labels = dict(member.slots), dict(member.labels)
    if kind[0] == APP_SLOT:
        if not serving_kinds(member.slots, kind, requirements.queue):
            return _NO_WORKER
        return () if _capable_kinds(member, requirements) else (f"the flow {dict(required)['flow']}",)
    lacks = []
    if member.version < min_version:
        lacks.append(f"version {min_version}")
    if kind[0] == JOB:
        if not has_executor(member, kind[1:]):
            lacks.append(f"the executor {kind[1:]}")
    elif (member.node_types and kind not in member.node_types) or 0 in (slots.get(TOTAL), slots.get(kind)):
        lacks.append(f"slots for {kind} steps")
    for name, value in required:
        if name not in labels or value not in (ANY, labels[name]):
            lacks.append(f"the label {name}" if value == ANY else f"the label {name}={value}")
    if needs:
        capacity = dict(member.resources)
        lacks += [render_amounts((need,)) for need in needs if need[1] > capacity.get(need[0], 0)]
    return tuple(lacks)


class Obstacle(NamedTuple):
    """The reason why no member can meet some rules. Unless it is permanent, a membership change can remove it."""

    cause: str
    remedy: str
    is_permanent: bool = False


def find_obstacle(constraints: tuple[Constraint, ...], members: Mapping[str, Member]) -> Obstacle | None:
    """Return the obstacle to `constraints`, or None if a member other than a standby meets them."""
    admitted = [member for member in members.values() if Rules(constraints).admits(member)]
    if not constraints or any(not member.standby for member in admitted):
        return None
    for rule in constraints:
        rerun = f"retry the run from `{rule.anchor}`"
        if rule.kind == "unknown":
            cause = f"affinity depends on where `{rule.anchor}` ran, but its result is not from an attempt of this run"
            return Obstacle(cause, rerun, is_permanent=True)
        if rule.kind == "same_as" and rule.value not in members:
            cause = f"affinity requires {rule.describe()}, but {rule.value} has left the cluster"
            return Obstacle(cause, rerun, is_permanent=True)
    required = f"affinity requires {Rules(constraints).describe()}"
    pinned = next((rule for rule in constraints if rule.kind == "same_as"), None)
    if pinned is None:
        remedy = "add one, or move the rule into `prefer` and use `graft upgrade`"
        return Obstacle(f"{required}, but there is no such member", remedy)
    if not admitted:
        return Obstacle(f"{required}, which conflict", "add a rule between those steps", is_permanent=True)
    remedy = f"promote it, or cancel the run and retry it from `{pinned.anchor}`"
    return Obstacle(f"{required}, but {pinned.value} is a standby", remedy)


def has_executor(member: Member, name: str) -> bool:
    """Return whether a member runs steps and can submit them to an external executor."""
    is_supported = not {name, ANY_EXECUTOR, MOCK_EXECUTOR}.isdisjoint(member.executors)
    return is_supported and (TOTAL, 0) not in member.slots


def _describe_constraints(rules: Rules, members: Collection[Member], lacks: dict[str, tuple[str, ...]]) -> str:
    """Describe unsatisfiable affinity rules. `lacks` covers the live members that they admit."""
    if obstacle := find_obstacle(rules.constraints, {member.id: member for member in members}):
        return f"{obstacle.cause}; {obstacle.remedy}"
    admitted = sorted(member.id for member in members if rules.admits(member) and not member.standby)
    causes = [f"{id} lacks {' and '.join(lacks[id])}" if id in lacks else f"{id} is down" for id in admitted]
    return f"affinity requires {Rules(rules.constraints).describe()}: {'; '.join(causes[:MAX_NAMED])}"


def _describe_largest(members: Sequence[Member], needs: Amounts) -> str:
    """Describe the largest capacity of each resource that no member has enough of."""
    capacities = [dict(member.resources) for member in members]
    best = [(name, amount, max(capacity.get(name, 0) for capacity in capacities)) for name, amount in needs]
    short = [(name, largest) for name, amount, largest in best if 0 < largest < amount]
    return f"; the most that one has is {render_amounts(short)}" if short else ""


def _describe_unmet(lacks: dict[str, tuple[str, ...]]) -> str:
    """Describe what all members lack, or else what each of the first few lacks."""
    first = next(iter(lacks.values()))
    common = [lacking for lacking in first if all(lacking in unmet for unmet in lacks.values())]
    if common:
        return f"no live member has {' and '.join(common)}"
    named = [f"{member} lacks {' and '.join(lacking)}" for member, lacking in list(lacks.items())[:MAX_NAMED]]
    more = len(lacks) - len(named)
    return "; ".join(named) + (f"; and {more} more" if more > 0 else "")


def explain_queued(
    requirements: Requirements,
    choice: Eligibility,
    members: Mapping[str, Member],
    config: ClusterConfig | None,
    ledger: SlotLedger,
) -> str:
    """Describe what a queued step is waiting for, or return "" if it can start."""
    kind, _, needs, _ = requirements
    if choice.reason:
        return choice.reason
    if not choice.members:
        return _explain_no_member(requirements, members.values(), config)
    if not ledger.has_quota(kind):
        return f"the cluster's limit on concurrent {kind} steps is reached"
    free = [member for member in choice.members if choice.free_kind(ledger, member, kind)]
    if not free:
        return _explain_no_slot(requirements, choice, ledger)
    if needs and not ledger.machines.with_capacity(free, needs):
        if reserved := [member for member in free if ledger.machines.has_capacity(member, needs)]:
            return f"{_list_members(reserved)} is reserved for a larger step"
        return f"it needs {render_amounts(needs)}, which is more than is free on {_list_members(free)}"
    return ""


def _explain_no_member(requirements: Requirements, members: Collection[Member], config: ClusterConfig | None) -> str:
    """Describe why a step has no eligible member although it is not stranded."""
    min_version = 0 if config is None else config.min_version
    capable = sorted(
        member.id
        for member in members
        if member.live
        and not member.standby
        and requirements.admits(member)
        and not unmet_requirements(member, requirements, min_version)
    )
    if not capable:
        return "no member is live"
    return f"every member that could run it is draining: {_list_members(capable)}"


def _explain_no_slot(requirements: Requirements, choice: Eligibility, ledger: SlotLedger) -> str:
    """Describe the slots that are all taken: those for jobs, those of an app's workers, or the members' own."""
    kind = requirements.kind
    if kind[0] == JOB:
        return f"the limit of {MAX_JOBS} jobs on {kind[1:]} is reached on {_list_members(choice.members)}"
    if (release := split_slot_kind(kind)) is not None:
        reason = f"all workers of the app {unqualified(release.app)}, release {release.release}, "
        if choice.groups or requirements.queue != DEFAULT_QUEUE:
            reason += f"that serve the queue {requirements.queue} "
        reason += "are busy"
        groups = choice.groups or [(member, kind) for member in choice.members]
        if abandoned := sum(ledger.abandoned(*group) for group in groups):
            return f"{reason}; abandoned threads occupy {abandoned} of their slots: see `graft status`"
        return reason
    rules = ""
    if requirements.stays_on in choice.members:
        rules = ", which has the run's files"
    elif requirements.affinity and (described := requirements.affinity.describe()):
        rules = f" (affinity requires {described})"
    return f"no slot for {kind} steps is free on {_list_members(choice.members)}{rules}"


def _list_members(members: Sequence[str]) -> str:
    more = len(members) - MAX_NAMED
    return ", ".join(members[:MAX_NAMED]) + (f" and {more} more" if more > 0 else "")


def pick(
    requirements: Requirements,
    choice: Eligibility,
    ledger: SlotLedger,
    near: str,
    zones: dict[str, str],
    home: str = "",
) -> str | None:
    """Pick a member for the next attempt, or return None if no slot is free.

    For `near` and `home`, see `Run`. `zones` maps members to zones.
    """
    assert choice.is_placeable, "a stranded line is not in the queue"
    kind, _, needs, _ = requirements
    if not ledger.has_quota(kind):
        return None
    members = ledger.machines.with_capacity(choice.members, needs) if needs else choice.members
    if len(members) == 1:
        (only,) = members
        return only if choice.free_kind(ledger, only, kind) else None
    loads = [
        (ledger.used(member, free if kind[0] in ELSEWHERE else TOTAL), member)
        for member in members
        if (free := choice.free_kind(ledger, member, kind))
    ]
    if not loads:
        return None
    least, first = min(loads)
    if not near:
        return home if (least, home) in loads else first
    max_load = least + SLACK
    zone = zones.get(near, "")
    _, _, best = min(
        (0 if member == near else 1 if zone and zones.get(member) == zone else 2, used, member)
        for used, member in loads
        if used <= max_load
    )
    return best
