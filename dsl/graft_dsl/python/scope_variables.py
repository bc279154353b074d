"""`item` and `index`, which belong to the scope where the flow function read them.

In a plan, these names mean the innermost map or loop. In Python, `team = item` must keep its meaning inside a nested
one. An assignment cannot be intercepted, but the read of a global can: a function that uses these names is called with
globals that return a new reference for each read, tagged with the scope and the call stack at that time. A read in the
arguments of a call belongs to the map or loop that the call declares, as in `resize.map(images, item.path)`.

Where an inner map or loop hides the variable, the outer item is renamed with `as`, and the outer index is copied to a
`value` step. Other plans are not affected. Methods keep their real globals, so an ambiguous read there gets a warning.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dis import opmap
from functools import cache
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any, Final

from graft.expressions import Tree
from graft.utilities.lazy_imports import global_value
from graft_dsl.python.recording import (
    CallSite,
    RecordedBlock,
    RecordedNode,
    Recording,
    ScopedName,
    ScopeVariable,
    UnobservedName,
    enclosing_scopes,
    field_of,
    recording,
    scoped_name,
)
from graft_dsl.python.references import Misuse, Reference, is_internal, tree_of

item: Any = ScopeVariable("item")
"""The current item of the enclosing mapped scope, or of the map that it is passed to: `size.map(files, item.path)`."""

index: Any = ScopeVariable("index")
"""The position or key of the current map item, or the loop iteration counted from 0."""

_OUTER_INDEX: Final = Reference(("var", "index"))


def expression(text: str, /, **values: Any) -> Any:
    """Build a run-time value from source in the expression language.

    Use this for syntax that Python cannot overload, such as `in` and `x if c else y`, and for variables such as `run`.

    Args:
        text: The expression, without `${…}`.
        **values: Constants or run-time values to bind to names in the expression.

    Example::

        expression("'large' if n > 100 else 'small'", n=order.total)
    """
    from graft_dsl.expressions import parse_expression  # lazy: workers do not need the parser

    parsed = parse_expression(text, values)
    for problem in parsed.problems:
        raise Misuse(problem.message, problem.suggestion, code=problem.code)
    return Reference(_substitute(parsed.tree, {name: tree_of(value) for name, value in values.items()}))


def _substitute(tree: Any, values: Mapping[str, Tree]) -> Any:
    if not isinstance(tree, tuple):
        return tree
    if tree[:1] == ("var",):
        return values[tree[1]] if tree[1] in values else ("var", scoped_name(tree[1]))
    return tuple(_substitute(part, values) for part in tree)


# Observing reads


def observe(value: Any) -> Any:
    """Return `value`, or a substitute through which each read of `item` and `index` is tagged."""
    if type(value) is ScopeVariable:
        return Reference(("var", scoped_name(value._name)))
    if _is_graft(value):
        return _ObservedPackage(value)
    if type(value) is not FunctionType or not _reads_variables(value):
        return value
    return _observe_function(value, {})


def _observe_function(function: FunctionType, cells: dict[int, CellType]) -> FunctionType:
    """Copy a function, and those in its closure, which is how a decorator holds the function that it wraps."""
    closure = []
    for cell in function.__closure__ or ():
        if id(cell) not in cells and any(map(_reads_variables, _functions_in(cell))):
            cells[id(cell)] = copied = CellType()
            copied.cell_contents = _observe_function(cell.cell_contents, cells)
        closure.append(cells.get(id(cell), cell))
    names = function.__globals__ if _assigns_globals(function) else _ObservedGlobals(function.__globals__)
    copy = FunctionType(function.__code__, names, function.__name__, function.__defaults__, tuple(closure))
    copy.__kwdefaults__, copy.__dict__ = function.__kwdefaults__, function.__dict__
    return copy


class _ObservedGlobals(dict[str, Any]):
    def __init__(self, names: dict[str, Any]) -> None:
        super().__init__(names)
        self._names, self._functions = names, cache(observe)

    def __getitem__(self, name: str) -> Any:
        value = global_value(self._names, name, self._names[name])
        if recording.get() is None:  # a task that the flow function defines shares these globals
            return value
        return self._functions(value) if type(value) is FunctionType else observe(value)


def _is_graft(value: object) -> bool:
    return type(value) is ModuleType and value.__name__ == "graft"


class _ObservedPackage:
    def __init__(self, package: ModuleType) -> None:
        self._package = package

    def __getattr__(self, name: str) -> Any:
        return observe(getattr(self._package, name))


def _reads_variables(function: FunctionType) -> bool:
    """Return whether `item` or `index` is a global of a function, or of the functions that it refers to."""
    pending, seen = [function], {function}
    while pending:
        current = pending.pop()
        if is_internal(current.__globals__):
            continue
        names = global_names(current)
        values = [global_value(current.__globals__, name) for name in names]
        has_attribute = not names.isdisjoint(("item", "index"))
        if any(type(value) is ScopeVariable or (has_attribute and _is_graft(value)) for value in values):
            return True
        values += [inner for cell in current.__closure__ or () for inner in _functions_in(cell)]
        pending += {value for value in values if type(value) is FunctionType} - seen
        seen.update(pending)
    return False


def global_names(function: FunctionType) -> set[str]:
    """Return the names of the globals and attributes that a function and those nested in it use."""
    return {name for code in _code_objects(function.__code__) for name in code.co_names}


def _assigns_globals(function: FunctionType) -> bool:
    """Return whether a function needs its real globals, because Python assigns them without calling a method."""
    return any(opmap["STORE_GLOBAL"] in code.co_code[::2] for code in _code_objects(function.__code__))


def _code_objects(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _code_objects(constant)


def _functions_in(cell: CellType) -> list[FunctionType]:
    with suppress(ValueError):  # not assigned yet
        return [cell.cell_contents] if type(cell.cell_contents) is FunctionType else []
    return []


# Resolving reads


def reads_own_item(value: Any, name: str, block: RecordedBlock, site: CallSite) -> bool:
    """Return whether the arguments of the map that is being declared at `site` read its item, called `name`."""
    if isinstance(value, Reference):
        return any(
            read == name and (not isinstance(read, ScopedName) or read.is_argument_of(block, site))
            for read in _variables(value._tree)
        )
    parts = value.values() if isinstance(value, dict) else value if isinstance(value, (list, tuple)) else ()
    return any(reads_own_item(part, name, block, site) for part in parts)


def _variables(tree: Any) -> Iterator[Any]:
    if isinstance(tree, tuple) and len(tree) == 2 and tree[0] == "var":
        yield tree[1]
    elif isinstance(tree, tuple):
        for part in tree:
            yield from _variables(part)


def resolve_variable(
    flow: Recording, name: str, node: RecordedNode | None, key: str, warn: Callable[[Misuse], None]
) -> Tree:
    """Return the expression for a read of the variable `name` under `key` of `node`."""
    nodes = [] if node is None else [node, *enclosing_scopes(node.block)]
    binders = [other for other in nodes if other.binds(name, key if other is node else "")]
    # `binders` is innermost first. A flow file would use the first, but a Python variable may have been read further
    # out, and then keeps the meaning that it had there.
    binder = next(iter(binders), None)
    if isinstance(name, ScopedName):
        origin = next((scope for scope in enclosing_scopes(name.block) if scope.binds(name)), None)
        if origin is not None:
            binder = next((other for other in binders if other is origin or _declares(other, name)), None)
            if binder is None:
                text = f"this `{name}` was read in the scope `{origin.name}`, and has no value outside it"
                raise Misuse(text, "store it in a `value` step there, and read that step", code="GR604")
    if binder is None:
        return ("var", str(name))
    if binder is not binders[-1] and (isinstance(name, UnobservedName) or not getattr(name, "is_observed", True)):
        text = f"this `{name}` is that of `{binder.name}`, even if it was assigned in `{binders[-1].name}`"
        warn(Misuse(text, f'write `expression("{name}")` instead of `{name}`', code="GR609"))
    # An inner scope hides the variable of an outer one. An outer index is passed on by a step, and an item is renamed.
    if name == "index":
        return ("var", "index") if binder is binders[0] else field_of(_index_step(flow, binder, nodes), "out")._tree
    if binder is not binders[0]:
        for scope in binders[binders.index(binder) :]:  # all of them, so that no other takes over the name
            scope.item_alias = scope.item_alias or flow.reserve_name(f"outer_{name}")
    return ("var", binder.item_alias or str(name))


def _declares(node: RecordedNode, name: ScopedName) -> bool:
    sites = (node.site, *(option.site for option in node.overrides.values()))
    return any(name.is_argument_of(node.block, site) for site in sites)


def _index_step(flow: Recording, scope: RecordedNode, nodes: list[RecordedNode]) -> RecordedNode:
    """Return the step that holds the index of `scope` for a reader, given with its ancestors as `nodes`."""
    child = nodes[nodes.index(scope) - 1]
    siblings = child.block.finals if child in child.block.finals else child.block.nodes
    step = next((node for node in siblings if node.payload is _OUTER_INDEX), None)
    if step is None:
        step = RecordedNode(flow.reserve_name("outer_index"), "value", _OUTER_INDEX, scope.site, child.block)
        siblings.append(step)
    return step
