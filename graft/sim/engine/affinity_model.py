"""An independent check of required affinity rules, from the plan and the attempts that were started."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from graft.engine.effects import StartAttempt
from graft.engine.records import Member, Scope, Step, decode_record
from graft.engine.scheduler.placement import unmet_requirements
from graft.engine.state import State
from graft.ids import StepKey
from graft.plan.records import AffinityRule


class AffinityModel:
    """The member of each step's latest attempt, and the domains of the steps in each spread."""

    def __init__(self) -> None:
        self.checked = Counter[str]()  # by kind of rule
        self._members: dict[StepKey, tuple[int, str]] = {}  # with the generation
        self._domains: dict[tuple[object, ...], dict[StepKey, str]] = {}

    def observe(self, state: State, attempts: list[StartAttempt]) -> None:
        """Check the attempts that one command started."""
        _check_stranded(state)
        requeued = {attempt.key for attempt in attempts}
        if self._domains:
            requeued |= {key for key, step in state.steps.items() if step.status == "queued" or state.is_stranded(step)}
        for attempt in attempts:
            step, member = state.steps[attempt.key], state.members[attempt.member]
            generation = state.run_of(step).generation
            assert self._admits(state, step, member), f"{attempt} violates {state.node_of(step).affinity}"
            for rule in state.node_of(step).affinity:
                self.checked[rule.kind] += rule.is_required
                if rule.kind == "spread" and generation == 1:  # `check_spread_counts` covers later ones
                    self._check_spread(state, attempt, rule, requeued)
            self._members[attempt.key] = generation, member.id
            requeued.discard(attempt.key)
        for domains in self._domains.values():
            for key in requeued:
                domains.pop(key, None)

    def _admits(self, state: State, step: Step, member: Member) -> bool:
        for kind, name, is_required, _ in state.node_of(step).affinity:
            if is_required and kind != "spread":
                anchor = self._anchor_member(state, step, name)
                if anchor and (anchor == member.id) != (kind == "same_as"):
                    return False
        return True

    def _anchor_member(self, state: State, step: Step, name: str) -> str:
        for scope in _ancestors(state, step):
            if scope.kind == "body" and name in (ordinals := state.graph_of(scope).ordinals):
                key = (step.run, scope.no, ordinals[name])
                generation, member = self._members.get(key, (0, ""))
                is_retained = key in state.steps and state.steps[key].attempt > 0
                return member if is_retained or generation == state.run_of(step).generation else ""
        return ""

    def _check_spread(self, state: State, attempt: StartAttempt, rule: AffinityRule, requeued: set[StepKey]) -> None:
        """Check that no possible domain has fewer steps. The `requeued` steps may or may not have left theirs yet."""
        step = state.steps[attempt.key]
        owners = [scope.no for scope in _ancestors(state, step) if scope.kind == ("body" if rule.group else "map")]
        placed = self._domains.setdefault((step.run, *owners[:1], rule.group or state.name_of(step), rule.target), {})
        placed.pop(attempt.key, None)
        domains = {id: member.zone if rule.target == "zones" else id for id, member in state.members.items()}
        own, counts = domains[attempt.member], Counter(placed.values())
        before = sum(domain == own and key not in requeued for key, domain in placed.items())
        placed[attempt.key] = own
        requirements = state.line_of(step).requirements
        min_version = state.meta.config.min_version if state.meta.config else 0
        for id, member in state.members.items() if rule.is_required else ():
            is_excluded = member.draining or member.standby or unmet_requirements(member, requirements, min_version)
            if domains[id] and not is_excluded and self._admits(state, step, member):
                assert own, f"{attempt} is in no zone, although {id} is"
                assert before <= counts[domains[id]], f"{attempt} skews the spread {counts}"


def _check_stranded(state: State) -> None:
    """Check that no step waits for an unknown or removed member, or for two different ones."""
    for requirements in state.placement.stranded:
        constraints = requirements.affinity.constraints if requirements.affinity else ()
        pinned = {rule.value for rule in constraints if rule.kind in ("same_as", "unknown")}
        assert len(pinned) <= 1, f"a step waits forever for {constraints}"
        assert pinned <= state.members.keys(), f"a step waits forever for {constraints}"


def _ancestors(state: State, step: Step) -> Iterator[Scope]:
    yield (scope := state.scope_of(step))
    if (parent := state.parent_of(scope)) is not None:
        yield from _ancestors(state, parent)


def check_spread_counts(state: State, stored: dict[tuple[str, bytes], bytes]) -> None:
    """Check that the counts of the scopes in memory match the stored steps."""
    actual = {(*key, *entry[:3]): entry[3] for key, scope in state.scopes.items() for entry in scope.spread_counts}
    if not actual:
        return
    steps: list[Any] = [decode_record(table, data) for (table, _), data in stored.items() if table == "steps"]
    expected = Counter(
        (*spread, domain)
        for step in steps
        if step.affinity is not None
        for spread, domain in set(zip(step.affinity.spreads, step.affinity.domains, strict=False))
        if spread[:2] in state.scopes
    )
    assert actual == expected, f"the spread counts are {actual}, but the steps give {expected}"
