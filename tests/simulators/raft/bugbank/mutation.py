"""Planting bugs and searching for them.

A bug is a set of text edits to function source. `planted` temporarily swaps in the recompiled code, so production code
needs no hooks. Each edit must match exactly once, and has to be updated when its target changes.
"""

from __future__ import annotations

import inspect
import sys
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from types import FunctionType
from typing import Any

from attrs import frozen

from tests.simulators.raft.faults import SimulationPlan, add_faults, draw
from tests.simulators.raft.phases import Result, run

EXTRA_FAULTS = 4
"""The number of faults added to a plan for each kind in `Bug.also`."""


@frozen
class Edit:
    """A text replacement in `target`, which is `module:function` or `module:Class.method` (or a property)."""

    target: str
    old: str
    new: str


@frozen
class Bug:
    """A plantable bug.

    `plan` overrides the plan fields that it depends on, such as lease reads. `also` names extra fault kinds that help
    to expose it. `harmless` explains why a mutant is equivalent to the original, and excludes it from searches.
    """

    name: str
    title: str
    origin: str
    edits: tuple[Edit, ...]
    plan: tuple[tuple[str, Any], ...] = ()
    also: str = ""
    harmless: str = ""

    def draw(self, seed: int) -> SimulationPlan:
        plan = draw(seed, **dict(self.plan))
        for kind in self.also.split():
            plan = add_faults(plan, kind, EXTRA_FAULTS)
        return plan


def edit(target: str, old: str, new: str) -> Edit:
    return Edit(f"graft.{target}", old, new)


def leak_across_terms(field: str) -> Edit:
    """Return an edit that leaks a `Leadership` field into the member's next term as leader."""
    new = "s.lead = Leadership(s.now)"
    return edit("raft.roles:end_leadership", new, f"before = s.lead.{field}\n    {new}\n    s.lead.{field} = before")


def synthetic(name: str, title: str, *edits: Edit, harmless: str = "", also: str = "", **plan: Any) -> Bug:
    """Define a synthetic bug. Extra keyword arguments become `Bug.plan`."""
    return Bug(name, title, "synthetic", edits, tuple(plan.items()), also, harmless)


class StaleEdit(Exception):
    """An edit that no longer matches its target's source."""


def resolve_target(target: str) -> FunctionType:
    """Resolve an `Edit.target` to its function."""
    module, path = target.split(":")
    value: Any = import_module(module)
    for name in path.split("."):
        value = vars(value)[name] if isinstance(value, type) else getattr(value, name)
    if isinstance(value, property):
        value = value.fget
    value = inspect.unwrap(value)
    assert isinstance(value, FunctionType), target
    return value


def _compile_mutant(function: FunctionType, edits: list[Edit]) -> FunctionType:
    source = textwrap.dedent(inspect.getsource(function))
    for change in edits:
        if source.count(change.old) != 1:
            raise StaleEdit(f"expected one match for {change.old!r} in {change.target}, got {source.count(change.old)}")
        source = source.replace(change.old, change.new)
    namespace: dict[str, Any] = {}
    future = sys.modules["__future__"].annotations.compiler_flag  # annotations stay unevaluated, as in the module
    exec(compile(source, f"<planted in {function.__name__}>", "exec", flags=future), function.__globals__, namespace)
    (mutant,) = namespace.values()
    if isinstance(mutant, property):
        mutant = mutant.fget
    assert isinstance(mutant, FunctionType)
    return mutant


@contextmanager
def _swapped(function: FunctionType, edits: list[Edit]) -> Iterator[None]:
    mutant, original = _compile_mutant(function, edits), function.__code__
    function.__code__ = mutant.__code__
    try:
        yield
    finally:
        function.__code__ = original


@contextmanager
def planted(bug: Bug) -> Iterator[None]:
    """Activate a bug in this process for the duration of the block. Raises `StaleEdit`."""
    by_target: dict[str, list[Edit]] = {}
    for change in bug.edits:
        by_target.setdefault(change.target, []).append(change)
    with ExitStack() as stack:
        for target, edits in by_target.items():
            stack.enter_context(_swapped(resolve_target(target), edits))
        yield


def hunt(bug: Bug, first: int, limit: int) -> Result | None:
    """Run up to `limit` seeds from `first` with the bug planted, and return the first failure, if any."""
    with planted(bug):
        for seed in range(first, first + limit):
            result = run(bug.draw(seed))
            if not result.ok:
                return result
    return None
