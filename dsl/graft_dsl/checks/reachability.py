"""Reachability analysis: which nodes may be skipped, which results may be absent, and which nodes never start.

With the default join, a node with a single dependency starts only if that succeeded. A chain after a conditional node
therefore needs no `default()`, but a node that joins it with another branch does. A failure and a missing answer
block such a node instead (`graft.plan.blocking`).
"""

from __future__ import annotations

from functools import cache

from attrs import define, field

from graft.plan.blocking import NO_BLOCKERS, UNHANDLED, Blockers, expiry_of, of_expired_wait
from graft.plan.joins import DEFAULT_JOIN, Join
from graft_dsl.checks.joins import Outcome, Outcomes, may_not_start, may_start, waits_for_all
from graft_dsl.declarations import BlockDecl, FlowDecl, NodeDecl
from graft_dsl.suggest import format_names, quoted

MAX_VISITS = 500  # per query, after which the result is assumed present
MAX_TOTAL_VISITS = 200_000
RUN_AFTER_FAILURE_HINT = (
    "move it to `finally`, which also runs after a failure; "
    'or, if the run should succeed, set `on_failure = "continue"` on a dependency or `catch` its failure'
)

_ANY_OUTCOME: Outcomes = frozenset({"ok", "bad", "skipped", "open"})


def mark_skippable(block: BlockDecl, *, is_strict: bool) -> None:
    """Record on each node of a sorted block how it can fail, be skipped or be blocked."""
    for node in block.order:
        node.contained = node.keys.get("on_failure") == "continue" or bool(node.keys.get("catch"))
        incoming = _incoming_blockers(node) if is_strict else NO_BLOCKERS
        if _join_of(node) == "any_failed":  # It does not wait for the handlers among its dependencies.
            incoming = incoming._replace(handled=())
        own = frozenset([*map(expiry_of, _read_waits(node)), *([node.index] if node.caught else [])])
        node.may_handle = own.union(*(other.may_handle for other in (*node.needed, *node.caught)))
        may_not_join = _may_not_join(node) or bool(_active_blockers(node, incoming))
        node.skippable = has_own_skip(node) or may_not_join
        node.skips_plainly = _skips_plainly(node) if is_strict else node.skippable
        if may_not_join and _join_of(node) != "any_failed":
            node.blockers = incoming.after_skip()
        elif is_strict:
            node.blockers = incoming.after_start(_read_waits(node), node.index if node.caught else None)
        node.fate = _fate(node)


def _incoming_blockers(node: NodeDecl) -> Blockers:
    """Return all the blockers that may reach a node."""
    incoming = NO_BLOCKERS
    for catcher in node.caught:
        incoming = incoming.merged(catcher.blockers.after_start())
    for need in node.needed:
        incoming = incoming.merged(need.blockers)
        if need.contained:
            handlers = [other.index for other in need.handlers]
            unhandled = [UNHANDLED] if need.keys.get("on_failure") == "continue" else []
            incoming = incoming.merged(Blockers(direct=tuple(sorted(unhandled + handlers))))
        is_approval = need.keys.get("wait") == "approval"
        if need.may_expire and (is_approval or not need.is_mapped):
            incoming = incoming.merged(of_expired_wait(need.index, is_read=need in node.reads, is_approval=is_approval))
    return incoming


def _read_waits(node: NodeDecl) -> list[int]:
    return [source.index for source in node.reads if source.may_expire]


def _active_blockers(node: NodeDecl, incoming: Blockers) -> set[int]:
    """Return the blockers that would get a node skipped although another dependency has succeeded."""
    return incoming.active(_read_waits(node)) if _join_of(node) == DEFAULT_JOIN else set()


def _skips_plainly(node: NodeDecl) -> bool:
    outcomes = [_outcome_set(True, False, need.skips_plainly, False) for need in node.needed]
    return has_own_skip(node) or may_not_start(_join_of(node), outcomes)


def has_own_skip(node: NodeDecl) -> bool:
    """Return whether a node can be skipped regardless of its dependencies. A skipped item does not skip its map."""
    return bool(node.caught) or "when" in node.written or (node.skips_itself and not node.is_mapped)


def _outcomes(node: NodeDecl, *, ok: bool | None = None, is_open: bool = False) -> Outcomes:
    """Return the node's possible outcomes while its scope continues. `ok` overrides whether it can succeed."""
    return _outcome_set(not node.never_succeeds if ok is None else ok, node.contained, node.skippable, is_open)


@cache
def _outcome_set(ok: bool, bad: bool, skipped: bool, is_open: bool) -> Outcomes:
    possible: dict[Outcome, bool] = {"ok": ok, "bad": bad, "skipped": skipped, "open": is_open}
    return frozenset(outcome for outcome in possible if possible[outcome])


def _join_of(node: NodeDecl) -> Join:
    join: Join = node.keys.get("join", DEFAULT_JOIN)
    return join


def _may_not_join(node: NodeDecl) -> bool:
    """Return whether the join can go unsatisfied without the scope failing."""
    return bool(node.needed) and may_not_start(_join_of(node), [_outcomes(need, ok=True) for need in node.needed])


def _fate(node: NodeDecl) -> NodeDecl:
    """Return the earliest node that is skipped exactly when `node` is."""
    if not node.skippable or has_own_skip(node):
        return node
    needs, join = node.needed, _join_of(node)
    fates = {id(need.fate): need.fate for need in needs if need.skippable}
    if any(need.contained for need in needs) or len(fates) != 1 or not waits_for_all(join):
        return node
    skipped = [frozenset[Outcome]({"skipped" if need.skippable else "ok"}) for need in needs]
    succeeded = [frozenset[Outcome]({"ok"})] * len(needs)
    together = not may_start(join, skipped) and not may_not_start(join, succeeded)
    return next(iter(fates.values())) or node if together else node


@define(eq=False)
class PresenceAnalysis:
    """A bounded analysis of which results are guaranteed. It assumes presence when it runs out of budget."""

    visits: int = field(default=0)

    def is_guaranteed(self, reader: NodeDecl, source: NodeDecl) -> bool:
        """Return whether the sibling `source` has always succeeded by the time `reader` starts."""
        if not source.partial:
            return True
        if reader.caught:
            return all(catcher is not source and self._before(catcher, source) for catcher in reader.caught)
        return self._before(reader, source)

    def _before(self, node: NodeDecl, source: NodeDecl) -> bool:
        limit = min(self.visits + MAX_VISITS, MAX_TOTAL_VISITS)
        first = (source.fate or source).index
        implies: dict[NodeDecl, bool] = {}  # whether a node's success implies that of `source`
        stack = [node]
        while stack:  # iterative post-order traversal
            current = stack[-1]
            self.visits += 1
            if self.visits > limit:
                return True
            for need in current.needed:
                if need not in implies:
                    if (same := _implies_success(need, source)) or need.index <= first:
                        implies[need] = same
                    else:
                        stack.append(need)
            if stack[-1] is current:
                implies[stack.pop()] = _implied(current, implies)
        return implies[node]


def _implied(node: NodeDecl, implies: dict[NodeDecl, bool]) -> bool:
    """Return whether `node` requires the success of a dependency marked in `implies`."""
    if not any(map(implies.get, node.needed)):
        return False
    active = _active_blockers(node, _incoming_blockers(node)._replace(direct=())) - node.may_handle
    outcomes = []
    for need in node.needed:
        possible = _outcomes(need, ok=False if implies[need] else None, is_open=True)
        if need.blockers.inherited and not need.skips_plainly and active.issuperset(need.blockers.inherited):
            possible = possible - {"skipped"} | {"bad"}  # Each cause of its skip blocks this node too.
        outcomes.append(possible)
    return not may_start(_join_of(node), outcomes)


def _implies_success(node: NodeDecl, source: NodeDecl) -> bool:
    """Return whether the success of `node` directly implies that of `source`."""
    return node is source or (node.fate is source.fate and source.skippable and not source.contained)


def report_unreachable(flow: FlowDecl, block: BlockDecl) -> None:
    """Report nodes that can never start. The block must be sorted and marked."""
    for node in block.order:
        at, report = node.at, flow.report
        _check_catch_target(flow, node)
        needs, join = node.needed, _join_of(node)
        stuck = _blocking(needs, join)
        if stuck:
            names = format_names([need.name for need in stuck], "and")
            hint = 'use `join = "any_failed"` to start after a failure handled by `on_failure` or `catch`'
            if all(need.skippable for need in stuck):
                hint = f"to run it unless that failure happens, {join_ignoring_skips(needs)}"
            report.error(
                "GR204",
                f"{quoted(node.name)} can never start: it depends on {names}, which can never succeed",
                at,
                part="key",
                suggestion=hint,
            )
        elif needs and not may_start(join, [_outcomes(need, ok=True, is_open=True) for need in needs]):
            report.error(
                "GR204",
                f"{quoted(node.name)} can never start: a failed dependency fails the scope first",
                (*at, "join"),
                suggestion=RUN_AFTER_FAILURE_HINT,
            )
        else:
            _check_exclusive_needs(flow, node, needs, join)
        if join != DEFAULT_JOIN and not needs and not node.caught and "join" in node.keys:
            report.warning("GR023", f"`join` has no effect: {quoted(node.name)} has no dependencies", (*at, "join"))


def join_ignoring_skips(needs: list[NodeDecl]) -> str:
    """Return how to make a node run after skipped dependencies, but not after failed ones."""
    if not any(need.contained or need.may_expire or need.blockers.inherited for need in needs):
        return 'set `join = "all_done"`'  # A failure ends the scope.
    needs_another = all(need.skips_plainly for need in needs)
    return 'set `join = "none_failed"`' + (" and also depend on a step that always runs" if needs_another else "")


def _blocking(needs: list[NodeDecl], join: Join) -> list[NodeDecl]:
    """Return the `fail` nodes among `needs` that make the join unsatisfiable."""
    failing = [need for need in needs if need.never_succeeds]
    if not failing or not may_start(join, [frozenset[Outcome]({"ok"})] * len(needs)):
        return []
    if len(failing) == len(needs) and not may_start(join, [_outcomes(need, is_open=True) for need in needs]):
        return failing
    others = [_ANY_OUTCOME] * (len(needs) - 1)
    return [need for need in failing if not may_start(join, [_outcomes(need, is_open=True), *others])]


def _check_exclusive_needs(flow: FlowDecl, node: NodeDecl, needs: list[NodeDecl], join: Join) -> None:
    """Report a join that requires both a node and its failure handler to succeed."""
    names = set(node.needs)
    handlers = [need for need in needs if len(need.caught) == 1 and need.caught[0].name in names]
    if not handlers:
        return
    others = [frozenset[Outcome]({"ok"})] * (len(needs) - 1)
    if any(may_start(join, [frozenset[Outcome]({outcome}), *others]) for outcome in ("bad", "skipped")):
        return
    for handler in handlers:
        flow.report.error(
            "GR204",
            f"{quoted(node.name)} can never start: {quoted(handler.name)} runs only when "
            f"{quoted(handler.caught[0].name)} has failed",
            node.at,
            part="key",
            suggestion='join = "any_succeeded"',
        )


def _check_catch_target(flow: FlowDecl, node: NodeDecl) -> None:
    report = flow.report
    if node.caught and node.keys.get("needs"):
        catcher = node.caught[0]
        report.error(
            "GR206",
            f"{quoted(node.name)} is started only by the `catch` of {quoted(catcher.name)}: it cannot have `needs`",
            (*node.at, "needs"),
            part="key",
            suggestion="remove `needs`",
            notes=[("the catch is here", (*catcher.at, "catch"), "key", None)],
        )
    if node.caught and "join" in node.keys:
        report.error(
            "GR206",
            f"{quoted(node.name)} is started only by a `catch`: it cannot have a `join`",
            (*node.at, "join"),
            part="key",
            suggestion="remove `join`",
        )
    if "ends" in node.keys and not node.caught:
        report.error(
            "GR206",
            f"`ends` requires a catch target, but no `catch` leads to {quoted(node.name)}",
            (*node.at, "ends"),
            part="key",
            suggestion=f'set catch = [{{ on = ["*"], to = "{node.name}" }}] on the node whose failure it handles',
        )
