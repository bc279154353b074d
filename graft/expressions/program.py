"""Compiled expressions.

A tree is compiled once into nested closures, so evaluation needs no dispatch. Constants are folded, each variable is
looked up at most once per evaluation, and comprehension variables are list slots.

Generating Python source was rejected: it is about 1.5 times as fast, but its safety depends on quoting. A bytecode loop
is slower in Python than closures.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from graft.errors import ExpressionError
from graft.expressions.budget import DEFAULT_BUDGET, Budget, Meter, Strictness
from graft.expressions.compiler import Compiler, Run, with_location
from graft.expressions.comprehensions import compile_dict, compile_list
from graft.expressions.forms import FORMS
from graft.expressions.python_operations import compile_operation
from graft.expressions.trees import Tree, brief, free_vars, walk

MAX_COPIES = 16

_FORMS = {**FORMS, "listcomp": compile_list, "dictcomp": compile_dict, "python": compile_operation}


class Program:
    """A compiled expression. It is stateless and thread-safe."""

    __slots__ = ("_copies", "_run", "_slots", "tree", "variables")

    def __init__(self, tree: Tree, run: Run, slots: int, copies: int, variables: frozenset[str]) -> None:
        self.tree = tree
        self.variables = variables
        self._run = run
        self._slots = slots
        self._copies = copies

    def __call__(
        self, lookup: Callable[[str], Any], budget: Budget = DEFAULT_BUDGET, strictness: Strictness = Strictness.STRICT
    ) -> Any:
        """Evaluate the expression. The result may alias its inputs, so treat it as immutable.

        Args:
            lookup: Returns a variable's value or raises AbsentValue. Called at most once per variable.
            budget: The time and memory limits.
            strictness: Which misleading values are errors.

        Raises:
            ExpressionError: If evaluation fails, including AbsentValue and BudgetExceeded.
        """
        meter = Meter(lookup, budget, self._slots, strictness)
        value = self._run(meter)
        if self._copies > MAX_COPIES and isinstance(value, (list, dict)):
            # Check the result's size with shared parts expanded, as they will be in JSON.
            meter.operations, meter.size = meter.budget.max_operations, meter.budget.max_bytes
            try:
                meter.spend(0, meter.visit(value))
            except ExpressionError as error:
                raise with_location(error, self.tree) from None
        return value

    def __repr__(self) -> str:
        return f"<Program {brief(self.tree)}>"


def compile_tree(tree: Tree) -> Program:
    """Compile a tree. Raises ExpressionError if it is malformed or too deep."""
    try:
        variables = free_vars(tree)
        compiler = Compiler(_FORMS)
        run = compiler.compile(tree)
    except (TypeError, ValueError, LookupError) as error:
        raise ExpressionError(f"not an expression: {error}") from None
    return Program(tree, run, compiler.slots, _copies(tree), variables)


def evaluate(tree: Tree, lookup: Callable[[str], Any], budget: Budget = DEFAULT_BUDGET) -> Any:
    """Compile and evaluate a tree once. See `Program`."""
    return compile_tree(tree)(lookup, budget)


class ProgramCache:
    """The compiled expressions of one plan, keyed by tree identity. The cache keeps the trees alive."""

    def __init__(self) -> None:
        self._programs: dict[int, Program] = {}

    def __getitem__(self, tree: Tree) -> Program:
        program = self._programs.get(id(tree))
        if program is None or program.tree is not tree:
            program = self._programs[id(tree)] = compile_tree(tree)
        return program

    def __len__(self) -> int:
        return len(self._programs)


def _copies(tree: Tree) -> int:
    """Estimate how often an input can appear in the result. If it is rare, the result needs no size check."""
    return sum(1 for subtree in walk(tree) if subtree[0] == "var") + sum(
        1000 for subtree in walk(tree) if subtree[0] in ("listcomp", "dictcomp") or subtree[:2] == ("binary", "*")
    )
