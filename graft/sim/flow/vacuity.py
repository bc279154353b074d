"""Detection of invariants that cannot fail, or that held only because their situation never arose.

Each invariant has witnesses: conditions that must be true in some checked state of some run. For example,
`order('a', 'b')` proves nothing unless `b` takes effect, and `A or B` says nothing about `B` unless `A` is false.

Interval arithmetic finds the invariants that cannot fail. The analysis is sound but incomplete: whatever it does not
understand can take any value.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from functools import lru_cache
from itertools import pairwise
from typing import Final

from attrs import frozen

from graft.expressions.program import Program, compile_tree
from graft.expressions.trees import Tree, children, free_vars, walk
from graft.plan import Node
from graft.plan.sim_settings import FlowInvariant, Simulation
from graft.sim.flow.coverage import FlowCoverage, Gap
from graft.sim.flow.operands import measure_call, measure_calls, source_text

Interval = tuple[float, float]
ANYTHING: Final[Interval] = (-math.inf, math.inf)

CONTENDED: Final = "?contended "
"""The prefix of a variable that is true once two different steps had the same key in an `overlap` call."""
CALLED: Final = "?called "
"""The prefix of a variable that is true once the named model has received an effect."""


def conjuncts(tree: Tree) -> Iterator[Tree]:
    """Yield the separate claims of an invariant."""
    if tree[0] != "and":
        yield tree
        return
    for operand in tree[1:]:
        yield from conjuncts(operand)


def explain_no_effects(tree: Tree, nodes: Mapping[str, Node]) -> str:
    """Return a hint if an expression asks for the effects of a step that never has any, or else ""."""
    for function, steps in measure_calls(tree):
        for step in steps:
            if function != "status" and step in nodes and not _has_effects(nodes[step]):
                return (
                    f"`{step}` is a `{nodes[step].kind}` node, which has no effects or attempts: use status({step!r})"
                )
    return ""


def _has_effects(node: Node) -> bool:
    return node.action.is_task or node.kind == "wait"


@frozen(eq=False)
class Bounds:
    """The values that expressions can have in `runs` runs of a flow. `nodes` is keyed by step name."""

    nodes: Mapping[str, Node]
    runs: int

    def explain(self, tree: Tree) -> str:
        """Return why an expression that cannot fail is always true, and what to write instead."""
        for function, (step, *_) in measure_calls(tree):
            if function == "count" and 0 < self._maximum(function, step) < math.inf and self.nodes[step].action.is_task:
                return f"`count` ignores repeats with the same idempotency key, but effects({step!r}) counts them"
        return explain_no_effects(tree, self.nodes) or "it is true whatever the steps do"

    def truth(self, tree: Tree) -> bool | None:
        """Return the truth value of an expression, or None if it can vary."""
        match tree:
            case ("const", value):
                return bool(value)
            case ("unary", "not", operand):
                return _negate(self.truth(operand))
            case ("and", *operands):
                return _all([self.truth(operand) for operand in operands])
            case ("or", *operands):
                return _negate(_all([_negate(self.truth(operand)) for operand in operands]))
            case ("compare", ("var", _) as call, (("in", ("list", *options)),)):
                high = self._interval(call)[1]
                return (high < len(options) and all(("const", n) in options for n in range(int(high) + 1))) or None
            case ("compare", first, rest):
                pairs = pairwise([("", first), *rest])
                return _all([self._compare(operator, left, right) for (_, left), (operator, right) in pairs])
            case ("var", variable):
                return self._call_truth(variable)
        return None

    def _call_truth(self, variable: str) -> bool | None:
        match measure_call(variable):
            case "order", [first, second] if first == second or not self._maximum("count", second):
                return True
            case "overlap", [step, *_] if step in self.nodes and not self.nodes[step].action.is_task:
                return False
        return None

    def _compare(self, operator: str, left: Tree, right: Tree) -> bool | None:
        low, high = (0, 0) if left == right else self._interval(("binary", "-", left, right))
        signs = {
            sign for sign, is_possible in zip("<=>", (low < 0, low <= 0 <= high, high > 0), strict=True) if is_possible
        }
        accepted = set("<>" if operator == "!=" else operator)
        if operator in ("in", "not in") or (signs & accepted and signs - accepted):
            return None
        return signs <= accepted

    def _interval(self, tree: Tree) -> Interval:
        match tree:
            case ("const", int(value) | float(value)):
                return value, value
            case ("call", "len", *_):
                return 0, math.inf
            case ("binary", "+" | "-" as operator, left, right):
                (low, high), (other_low, other_high) = self._interval(left), self._interval(right)
                return (low + other_low, high + other_high) if operator == "+" else (low - other_high, high - other_low)
            case ("var", variable):
                function, arguments = measure_call(variable)
                if function in ("count", "effects", "attempts", "peak"):
                    return 0, self._maximum(function, arguments[0])
        return ANYTHING

    def _maximum(self, function: str, step: str) -> float:
        node = self.nodes.get(step)
        if node is None:  # a hook
            return math.inf
        if not _has_effects(node):
            return 0
        return self.runs if (function == "count" or node.kind == "wait") and self._is_single(step) else math.inf

    def _is_single(self, step: str) -> bool:
        """Return whether a run has at most one instance of a step."""
        path = f"{step.removesuffix('.undo')}/"
        return not any(
            node.expands or (node.layers and path.startswith(f"{name}/")) for name, node in self.nodes.items()
        )


def _negate(truth: bool | None) -> bool | None:
    return None if truth is None else not truth


def _all(truths: list[bool | None]) -> bool | None:
    return False if False in truths else None if None in truths else True


@frozen(eq=False)
class Witness:
    """A condition that exercises an invariant. `absence` describes a sweep in which it was never true."""

    id: str
    condition: Program
    absence: str


@lru_cache(maxsize=1024)
def witnesses(invariant: FlowInvariant) -> tuple[Witness, ...]:
    """Return the witnesses of an invariant. `eventually` and `sometimes` fail by themselves if nothing happens."""
    if invariant.kind not in ("always", "at_end"):
        return ()
    conditions = {absence: tree for claim in conjuncts(invariant.tree) for tree, absence in _conditions(claim)}
    return tuple(
        Witness(f"{invariant.kind} {invariant.text}: {absence}", compile_tree(tree), absence)
        for absence, tree in conditions.items()
    )


def _conditions(claim: Tree) -> Iterator[tuple[Tree, str]]:
    calls = measure_calls(claim)
    steps = list(dict.fromkeys(step for _, steps in calls for step in steps))
    if steps and all(function != "status" for function, _ in calls):
        started = ("or", ("const", False), *(_is_positive(("var", f"attempts {step}")) for step in steps))
        yield started, f"{' and '.join(f'`{step}`' for step in steps)} never started"
    yield from _part_conditions(claim)
    if claim[0] == "or":
        guard = claim[:-1] if claim[3:] else claim[1]
        yield ("unary", "not", guard), f"`{source_text(guard)}` was always true"
    elif claim[0] == "if":
        yield claim[1], f"`{source_text(claim[1])}` was never true"


def _part_conditions(tree: Tree) -> Iterator[tuple[Tree, str]]:
    for child in children(tree):
        yield from _part_conditions(child)
    match tree:
        case ("var", "outputs"):
            yield ("compare", tree, (("!=", ("const", None)),)), "no run succeeded, so there were no outputs"
        case ("var", variable) if variable.startswith("order "):
            step = variable.split()[2]
            yield _is_positive(("var", f"count {step}")), f"`{step}` never took effect"
        case ("var", variable) if variable.startswith("overlap "):
            _, step, *key = variable.split(" ", 2)
            same = f" with the same `{key[0]}`" if key else ""
            yield ("var", CONTENDED + variable), f"`{step}` never ran in two concurrent runs or items{same}"
        case ("attr", ("var", "world"), model):
            yield ("var", CALLED + model), f"the model `{model}` was never called"
        case ("listcomp", _, ((_, items, _), *_)) if free_vars(items) and all(
            part[0] != "local" for part in walk(items)
        ):
            yield _is_positive(("call", "len", (items,), ())), f"`{source_text(items)}` was always empty"


def _is_positive(tree: Tree) -> Tree:
    return ("compare", tree, ((">", ("const", 0)),))


def invariant_gaps(simulation: Simulation, nodes: Mapping[str, Node], covered: FlowCoverage) -> Iterator[Gap]:
    """Yield the invariants that cannot fail or were never exercised, and the undos that no model could check."""
    bounds = Bounds(nodes, len(simulation.runs) or 1)
    for invariant in simulation.invariants:
        text = invariant.text
        claim = next(filter(bounds.truth, conjuncts(invariant.tree)), None)
        missing = next((witness for witness in witnesses(invariant) if witness.id not in covered.witnesses), None)
        if claim is not None:
            part = "" if claim is invariant.tree else f"`{source_text(claim)}` in "
            yield Gap("invariant", text, f"{part}the invariant `{text}` cannot fail", bounds.explain(claim))
        elif missing is not None:
            hint = "reach that case with [sim] params, runs or mocks, or try more seeds"
            yield Gap("invariant", text, f"the invariant `{text}` was never exercised: {missing.absence}", hint)
    for undo in sorted(covered.unchecked_undos):
        text = f"`{undo}` was assumed to undo the right effect: its inputs do not identify one"
        yield Gap("model", undo, text, "pass the `key` of its step in `env` or `with`")
