"""Diagnostics about steps that look as if they control others, but do not.

* GR222: whether `.after()` on a skipped step blocks depends on the other dependencies, unless `join` is stated.
* GR223: a signal, timer or guard reads like a statement that blocks the next ones, but nothing waits for it. For an
  approval or a conditional `fail`, which have no other use, that is the error GR226.
* GR224: reading a step that is in a race waits for it, so it is not cancelled when it loses.

GR222 and GR223 concern only Python flows, whose statements suggest an order that a flow file does not.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from graft.expressions import Tree
from graft.expressions.budget import Strictness
from graft.plan.joins import DEFAULT_JOIN, RULES
from graft_dsl.checks.reachability import join_ignoring_skips
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.suggest import quoted
from graft_dsl.toml.locations import TomlSource

_WAITING_KINDS: Final = frozenset({"wait", "sleep", "until"})
_OPPOSITES: Final = {"!=": "==", ">=": "<", "<=": ">", "not in": "in"}
_MAX_DEPTH: Final = 2  # shared sub-flows would make a full search exponential


def report_gates(flow: FlowDecl, block: BlockDecl) -> None:
    """Report the problems of one block, which must be sorted and marked."""
    _report_awaited_losers(flow, block)
    if not isinstance(flow.source, TomlSource):
        _report_unstated_joins(flow, block)
    _report_idle_gates(flow, block)


def _report_unstated_joins(flow: FlowDecl, block: BlockDecl) -> None:
    conditional = set[str]()
    for node in block.order:
        inherited = [need for need in node.needed if need.name in conditional]
        if _is_conditional(node) or (inherited and node.skips_plainly):
            conditional.add(node.name)
        ambiguous = None if "join" in node.keys else next((n for n in inherited if _is_ambiguous(node, n)), None)
        if ambiguous is None:
            continue
        name, is_alone = quoted(ambiguous.name), all(need.fate is ambiguous.fate for need in node.needed)
        effect = "is skipped too" if is_alone else "still runs if another dependency succeeds"
        skip = f'to skip {quoted(node.name)} in that case, set `join = "all_succeeded"` on it'
        if len({_condition(need.fate or need) for need in inherited}) > 1:  # they may exclude each other
            skip = (
                f'to run {quoted(node.name)} if at least one dependency succeeds, set `join = "none_failed"` on it; '
                'to require all of them, set `join = "all_succeeded"`'
            )
        flow.report.warning(
            "GR222",
            f"when {name} is skipped, {quoted(node.name)} {effect}",
            (*node.at, "needs", list(node.keys["needs"]).index(ambiguous.name)),
            suggestion=f"{skip}; to run it after any skip, {join_ignoring_skips(node.needed)}",
        )


def _is_conditional(node: NodeDecl) -> bool:
    return "when" in node.written or ("skip_on" in node.keys and not node.is_mapped)


def _condition(node: NodeDecl) -> tuple[Tree | None, bool]:
    """Return what the `when` of a node tests, without negations, and the outcome for which the node runs."""
    when = node.keys.get("when")
    return _without_negations(when.parsed.tree if isinstance(when, Expr) and when.parsed else None)


def _without_negations(tree: Tree | None) -> tuple[Tree | None, bool]:
    expected = True
    while True:
        match tree:
            case ("unary", "not", operand) | ("call", "bit_not", (operand,), _):
                tree = operand
            case ("compare", left, ((operator, right),)) if operator in _OPPOSITES:
                tree = ("compare", left, ((_OPPOSITES[operator], right),))
            case _:
                return tree, expected
        expected = not expected


def _is_ambiguous(node: NodeDecl, need: NodeDecl) -> bool:
    """Return whether nothing in the flow shows what a skip of `need` should mean for `node`."""
    ordered, refs = node.keys.get("needs", ()), {ref for leaf in node.leaves for ref in leaf.parsed.refs}
    if need.name not in ordered or need.never_succeeds or f"{need.name}.status" in refs:
        return False
    inputs = (other for other in node.needed if other.name not in ordered or f"{other.name}.out" in refs)
    if any(other.fate is need.fate for other in inputs):
        return False
    test, expected = _condition(need.fate or need)
    if test is not None and any(_condition(other.fate or other) == (test, not expected) for other in node.needed):
        return False  # it joins the two branches of a condition
    if _is_conditional(need):
        return "when" not in node.written or node.written["when"] != need.written.get("when")
    return "needs" not in need.keys or any(other.fate is not need.fate for other in node.needed)  # not a plain chain


def _report_idle_gates(flow: FlowDecl, block: BlockDecl) -> None:
    is_toml = isinstance(flow.source, TomlSource)
    awaited = {name for node in block.nodes.values() if not node.caught for name in (*node.needs, *node.after)}
    tasks: list[NodeDecl] = []  # those declared later, the nearest one last
    for node in reversed(block.nodes.values()):
        if node.caught or node.is_on_demand:
            continue
        if not _is_gate(node):
            tasks += [] if node.kind in ("value", "fail") else [node]
        elif tasks and node.name not in awaited:
            ancestors = _ancestors(node)
            followers = (task for task in reversed(tasks) if task not in ancestors and not _is_opposite(task, node))
            is_error = _must_be_awaited(flow, block, node, ancestors)
            if (is_error or not is_toml) and (follower := next(followers, None)):
                _report_idle_gate(flow, node, follower, is_error=is_error)


def _report_idle_gate(flow: FlowDecl, gate: NodeDecl, follower: NodeDecl, *, is_error: bool) -> None:
    order = "add it to `needs`" if isinstance(flow.source, TomlSource) else "pass it to `.after()`"
    join = f", and {join_ignoring_skips([*follower.needed, gate])}" if _is_conditional(gate) else ""
    flow.report.error(
        "GR226" if is_error else "GR223",
        f"no step waits for {quoted(gate.name)}, so {quoted(follower.name)} runs regardless of it",
        gate.at,
        part="key",
        suggestion=f"{order} of each step that must wait{join}; if none must, declare it last",
        severity="error" if is_error else "warning",
    )


def _must_be_awaited(flow: FlowDecl, block: BlockDecl, gate: NodeDecl, ancestors: Iterable[NodeDecl]) -> bool:
    """Return whether a gate can have no purpose but to hold other steps back."""
    is_toml = isinstance(flow.source, TomlSource)
    has_approval = any(step.keys.get("wait") == "approval" for step in _steps_of(gate))
    if has_approval and not is_toml:
        return True
    readers = [*flow.output_leaves, *(leaf for node in block.order if node is not gate for leaf in node.leaves)]
    is_read = any(ref.partition(".")[0] == gate.name for leaf in readers for ref in leaf.parsed.refs)
    # For a lenient run, the report itself turns the error into a warning.
    if is_read or (flow.strictness and Strictness.GUARDS not in flow.strictness):
        return False
    if is_toml:
        return has_approval
    # A `fail` behind a wait is an abort switch. In an app, an error would stop all the other flows too.
    waits = (step.kind in _WAITING_KINDS for node in (gate, *ancestors) if _is_gate(node) for step in _steps_of(node))
    return not (any(waits) or gate.contained or flow.is_in_app)


def _ancestors(node: NodeDecl) -> dict[NodeDecl, None]:
    ancestors: dict[NodeDecl, None] = {}
    pending = [node]
    for current in pending:
        parents = [parent for parent in (*current.needed, *current.reads) if parent not in ancestors]
        ancestors |= dict.fromkeys(parents)
        pending += parents
    return ancestors


def _is_opposite(task: NodeDecl, gate: NodeDecl) -> bool:
    """Return whether a task starts only if the condition of a gate is false."""
    test, expected = _condition(gate)
    conditions = [_condition(task.fate or task)]
    for tree, outcome in conditions:  # grows by the operands of each conjunction
        match tree:
            case ("and", *operands) | ("call", "bit_and", operands, _) if outcome:
                conditions += map(_without_negations, operands)
    return test is not None and (test, not expected) in conditions


def _is_gate(node: NodeDecl, depth: int = 0) -> bool:
    """Return whether a node only waits or guards, or is a group or sub-flow that does nothing else."""
    inner = node.block if node.flow is None else node.flow.root
    if inner is None:
        return node.kind in _WAITING_KINDS or (node.never_succeeds and "when" in node.written)
    steps = [child for child in inner.nodes.values() if child.kind != "value"]
    return bool(steps) and depth < _MAX_DEPTH and all(_is_gate(step, depth + 1) for step in steps)


def _steps_of(gate: NodeDecl) -> Iterator[NodeDecl]:
    inner = gate.block if gate.flow is None else gate.flow.root
    if inner is None:
        yield gate
    else:
        yield from (step for child in inner.nodes.values() for step in _steps_of(child))


def _report_awaited_losers(flow: FlowDecl, block: BlockDecl) -> None:
    races = (node for node in block.order if RULES[node.keys.get("join", DEFAULT_JOIN)].is_race)
    racers = {name: race for race in races if len(race.needs) > 1 for name in race.needs}
    for node in block.order if racers else ():
        optional = (*node.after, *(node.needs if node.keys.get("join") == "all_done" else ()))
        for name in () if node.caught else optional:
            race = racers.get(name, node)
            if race is not node and name not in node.keys.get("needs", ()):
                flow.report.warning(
                    "GR224",
                    f"{quoted(name)} is not cancelled when it loses the race of {quoted(race.name)}, because "
                    f"{quoted(node.name)} waits for it",
                    node.at,
                    part="key",
                    suggestion=f"read {quoted(name)} only in {quoted(race.name)}, and read the result of that here; "
                    "to wait for it on purpose, make it an explicit dependency",
                )
