"""Affinity between the steps of a run (`graft.plan.placement`).

Each time a step is queued, its rules are resolved to a `Binding`, which becomes part of its queue line. A step that
waits for one member therefore blocks no other step. The binding is stored because the line must stay the same while an
upgrade replaces the anchors. Anchors stay in memory until their scope ends.

A spread counts each step in the domain of its latest attempt, until it is queued again or reset. Counting only running
attempts was rejected: three replicas could then run one after the other in the same zone.
"""

from __future__ import annotations

from graft.engine.graph import QueueLine
from graft.engine.records import NONE, Binding, Constraint, Rules, Scope, Spread, Step
from graft.engine.scheduler.placement import Eligibility
from graft.engine.state import State
from graft.plan.placement import required_anchors
from graft.plan.records import AffinityRule


def bind(s: State, step: Step) -> None:
    """Resolve the rules of a step that is about to enter the queue."""
    scope = s.scopes[step.run, step.scope]
    if step.affinity is not None:
        unbind(s, step)
    if s.plan_in(scope).anchors is None or (node := s.node_of(step)).executor:
        return
    if s.graph_of(scope).role == "body":
        required = _resolve(s, step, [rule for rule in node.affinity if rule.is_required])
        binding = Binding(required, _resolve(s, step, [rule for rule in node.affinity if not rule.is_required]))
    else:
        binding = _inherit(s, scope, step)
    if binding != Binding():
        s.edit(step)
        step.affinity = binding


def unbind(s: State, step: Step) -> None:
    """Clear the binding of a step that is not in the queue, and remove it from its spreads."""
    if step.affinity is not None:
        _count(s, step.affinity, -1)
        s.edit(step)
        step.affinity = None


def record_start(s: State, step: Step, binding: Binding) -> None:
    """Count a step that has just started in its spreads."""
    member = s.members[step.member]
    step.affinity = binding._replace(domains=tuple(spread.domain_of(member) for spread in binding.spreads))
    _count(s, step.affinity, 1)


def _count(s: State, binding: Binding, change: int) -> None:
    for spread, domain in dict(zip(binding.spreads, binding.domains, strict=False)).items():
        scope, key = s.scopes[spread.run, spread.scope], (spread.name, spread.over, domain)
        counts = {entry[:3]: entry[3] for entry in scope.spread_counts}
        counts[key] = counts.get(key, 0) + change
        s.edit(scope)
        scope.spread_counts = tuple((*entry, count) for entry, count in sorted(counts.items()) if count)
        s.queue.spread_changed(spread)


def prefer(s: State, line: QueueLine, choice: Eligibility) -> Eligibility:
    """Narrow `choice` by each preference that a free member meets. A step never waits for a preference."""
    if line.preferred is None:
        return choice
    free = s.ledger.free_members(line.requirements.kind, line.requirements.needs)
    members = [s.members[id] for id in choice.members if id in free]
    for constraint in line.preferred.constraints:
        members = [member for member in members if constraint.admits(member)] or members
    for spread in line.preferred.spreads:
        members = s.placement.least_used(spread, members)
    return Eligibility(tuple(member.id for member in members), is_placeable=True)


# Resolution


def _resolve(s: State, step: Step, rules: list[AffinityRule]) -> Rules:
    constraints = (_constraint(s, step, rule) for rule in rules if rule.kind != "spread")
    spreads = (_spread(s, step, rule) for rule in rules if rule.kind == "spread")
    return Rules(tuple(filter(None, constraints)), tuple(dict.fromkeys(spreads)))


def _find_anchor(s: State, step: Step, name: str) -> Step | None:
    for scope, _ in s.enclosing(step):
        if scope.node == NONE and (ordinal := s.graph_of(scope).ordinals.get(name)) is not None:
            # After an upgrade, the scope may have a plan without this rule, so the step may have been evicted.
            return s.step_in(scope, ordinal) if name in (s.plan_in(scope).anchors or ()) else None
    return None


def _constraint(s: State, step: Step, rule: AffinityRule) -> Constraint | None:
    """Resolve a rule about an anchor. It does not apply if the anchor neither ran nor has a result."""
    assert rule.kind != "spread", "a spread has no anchor"
    anchor = _find_anchor(s, step, rule.target)
    if anchor is not None and anchor.ran_on:
        return Constraint(rule.kind, anchor.ran_on, rule.target)
    if anchor is None or anchor.status != "succeeded" or not rule.is_required:
        return None
    return None if rule.kind == "same_as" and len(s.members) == 1 else Constraint("unknown", "", rule.target)


def _spread(s: State, step: Step, rule: AffinityRule) -> Spread:
    """Return a group's spread in its block, or else the node's in the innermost map, or in the run."""
    kind = "body" if rule.group else "map"
    scope = next((scope.no for scope, _ in s.enclosing(step) if scope.kind == kind), 0)
    return Spread(step.run, scope, rule.group or s.name_of(step), rule.target)


def _has_local_effect(s: State, step: Step) -> bool:
    """Return whether another node requires this step's member, which implies that it must also be undone there."""
    scope, name = s.scope_of(step), s.node_of(step).name
    graph = s.plan_in(scope)
    return name in (graph.anchors or ()) and any(
        name in required_anchors(graph.plan, node, ("same_as",)) for node in s.graph_of(scope).nodes
    )


def _inherit(s: State, scope: Scope, step: Step) -> Binding:
    """Give an undo or a check the constraints of its subject, and its domain in a required spread."""
    if scope.of == NONE:
        subject = s.parent_of(scope)
    else:
        subject = s.steps[step.run, scope.of, s.graph_of(scope).origin(scope.kind, step.ordinal)]
        if subject.ran_on and _has_local_effect(s, subject):
            return Binding(Rules((Constraint("same_as", subject.ran_on, s.node_of(subject).name),)))
    if subject is None or subject.affinity is None:
        return Binding()
    required, preferred, domains = subject.affinity
    if not domains and (member := s.members.get(subject.ran_on)) is not None:  # it was queued again since
        domains = tuple(spread.domain_of(member) for spread in required.spreads)
    pinned = tuple(
        Constraint("zone" if spread.over == "zones" else "same_as", domain, s.node_of(subject).name)
        for spread, domain in zip(required.spreads, domains, strict=False)
        if domain
    )
    return Binding(Rules(required.constraints + pinned), Rules(preferred.constraints))
