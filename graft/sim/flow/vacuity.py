"""Detection of invariants that held only because the situation they describe never arose.

Each invariant has witnesses: conditions that must be true in some checked state of some run. For example,
`order('a', 'b')` proves nothing unless `b` takes effect, and `A or B` says nothing about `B` unless `A` is false.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Final

from attrs import frozen

from graft.expressions.program import Program, compile_tree
from graft.expressions.trees import Tree, children, free_vars, walk
from graft.plan import Node
from graft.plan.sim_settings import FlowInvariant, Simulation
from graft.sim.flow.coverage import FlowCoverage, Gap
from graft.sim.flow.operands import measure_calls, source_text
from graft.sim.flow.tautologies import Bounds, conjuncts

CONTENDED: Final = "?contended "
"""The prefix of a variable that is true once two different steps had the same key in an `overlap` call."""
CALLED: Final = "?called "
"""The prefix of a variable that is true once the named model has received an effect."""


@frozen(eq=False)
class Witness:
    """A condition that exercises an invariant. `absence` describes a sweep in which it was never true."""

    id: str
    condition: Program
    absence: str


@lru_cache(maxsize=1024)
def witnesses(invariant: FlowInvariant) -> tuple[Witness, ...]:
    """Return the witnesses of an invariant. `eventually` and `sometimes` fail by themselves if nothing happens."""
    if invariant.moment not in ("always", "at_end"):
        return ()
    conditions = {absence: tree for claim in conjuncts(invariant.tree) for tree, absence in _conditions(claim)}
    return tuple(
        Witness(f"{invariant.moment} {invariant.text}: {absence}", compile_tree(tree), absence)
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
