"""Trace the values of a plan back to the Python steps that produce them.

A function without a precise return annotation may return a `Decimal`, which later expressions would see as a string.
Only its worker sees the Python value, so the worker is told which operations the plan applies to which parts of the
result (`graft.worker.python.result_checks`). This is derived from the plan and not stored in it, so it changes no hash.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from graft.errors import ExpressionError
from graft.expressions.budget import GUARD_STRICTNESS, Strictness
from graft.expressions.dates import COMPARISONS
from graft.expressions.trees import Tree, brief, children, operation_of
from graft.plan import Node, Plan
from graft.plan.actions import Action, FlowAction, GroupAction, PythonAction, ValueAction, evaluated_fields
from graft.plan.calls import is_async
from graft.plan.computed_limits import MAX_PARALLEL
from graft.plan.python_types import ITERATED, KEYS, ValuePath
from graft.plan.validators import is_validator, validator_name

MAX_PATH: Final = 16
_WHOLE: Final = frozenset({"==", "<", "sort", "argument", "fold", "zoned"})
"""The operations that also depend on everything inside of their operand."""
_OPERATIONS: Final = {
    **dict.fromkeys(("<", "<=", ">", ">=", "min", "max"), "<"),
    "bit_and": "&",
    "bit_or": "&",
    "bit_not": "~",
    **dict.fromkeys(("-", "/", "**", "unary -", "abs", "round"), "-"),
    **dict.fromkeys(("len", "index", "slice", "list"), "len"),
    "==": "==",
    "!=": "==",
    "unary not": "bool",
    "bool": "bool",
    "+": "+",
    "*": "+",
    "//": "//",
    "%": "%",
    "fmt": "fmt",
}
_OVER_ITEMS: Final = {"sum": "-", **dict.fromkeys(("any", "all", "count"), "bool")} | dict.fromkeys(
    ("min", "max", "sorted"), "sort"
)


class ValueUse(msgspec.Struct, frozen=True, array_like=True):
    """A class of operations that `expression` applies to the stored value at `path`."""

    path: ValuePath
    operation: str
    expression: str


_LEVELS: Final = {
    "strict": Strictness.TEXT | Strictness.NULL,
    "allows_null": Strictness.TEXT,
    "lenient": Strictness.LENIENT,
}


class Handoff(msgspec.Struct, frozen=True, array_like=True):
    """The part of a result at `path`, which the function `target` receives at `position` in its arguments."""

    path: ValuePath
    target: str
    position: ValuePath


class StepDataflow(msgspec.Struct, frozen=True, array_like=True):
    """The uses of what a step returns, and the origins of its arguments. Most of it concerns only Python steps.

    An older worker ignores the fields that it does not know, and an older member leaves them at their defaults.
    """

    result_uses: tuple[ValueUse, ...] = ()
    state_uses: tuple[ValueUse, ...] = ()
    returned_arguments: dict[str, tuple[str, ...]] = {}  # those that hold results, with the functions that return them
    literal_arguments: tuple[str, ...] = ()  # those that hold a literal of the flow
    handoffs: tuple[Handoff, ...] = ()
    allows_pickle: bool = False  # its arguments may be unpickled
    mapped: tuple[ValuePath, ...] = ()  # the parts of its result that a map iterates over
    read_paths: tuple[ValuePath, ...] = ()  # the parts of its result that are read (`graft.expressions.result_reads`)
    # The two halves of `refusals`. An older worker accepts no other value in the first.
    strictness: Literal["strict", "allows_null", "lenient"] = "lenient"
    has_guard_rules: bool = False

    @property
    def refusals(self) -> Strictness:
        """The strictness of the expressions for the step's inputs, and of the flows that it compiles."""
        return _LEVELS[self.strictness] | GUARD_STRICTNESS if self.has_guard_rules else _LEVELS[self.strictness]

    @property
    def is_passed_whole(self) -> bool:
        """True if Python steps receive the result as a whole, and the plan selects no part of it."""
        paths = {handoff.path for handoff in self.handoffs}
        return paths == {()} and not (self.mapped or any(self.read_paths))

    def with_refusals(self, refusals: Strictness) -> StepDataflow:
        level = "strict" if Strictness.NULL in refusals else "allows_null" if refusals else "lenient"
        return replace(self, strictness=level, has_guard_rules=GUARD_STRICTNESS in refusals)


NO_DATAFLOW: Final = StepDataflow()


def uses_pickle(plan: Plan) -> bool:
    """Return whether any task of a plan may return pickled values. Other plans never load one."""
    nodes = (node for block in plan.blocks for node in (*block.nodes, *block.finals))
    return any(step and getattr(step.action, "pickle", False) for node in nodes for step in (node, node.check))


def may_return_pickles(plan: Plan) -> bool:
    """Return whether the outputs of a plan may have pickled values. The tasks of an async flow are not in its plan."""
    return is_async(plan.root) or uses_pickle(plan)


class _Site(NamedTuple):
    """The location of an expression. `bound`: the source and the path of each comprehension variable."""

    block: int
    node: Node | None
    bound: Mapping[str, _Part] = {}
    sees_item: bool = True


class _Part(NamedTuple):
    """A part of the value of an expression, or of the result of one round or item of a node."""

    source: Tree | Node
    path: ValuePath
    site: _Site


class PlanDataflow:
    """The `StepDataflow` of every Python action of one plan object."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self._allows_pickle = uses_pickle(plan)
        self._nodes = [{node.name: node for node in (*block.nodes, *block.finals)} for block in plan.blocks]
        self._openers: dict[int, list[_Site]] = defaultdict(list)
        self._sites: dict[int, _Site] = {}  # by the `id` of an action
        self._uses: dict[int | str, list[ValueUse]] = defaultdict(list)  # by the `id` of an action, or "state"
        self._handoffs: dict[int | str, dict[Handoff, None]] = defaultdict(dict)
        self._mapped: dict[int | str, list[ValuePath]] = defaultdict(list)  # by the `id` of an action, or "params"
        self._targets: dict[int | str, str] = {}  # by the `id` of a Python action
        self._seen: dict[str, set[Any]] = defaultdict(set)
        self._steps: dict[int, StepDataflow] = {}
        sites = [_Site(number, node) for number, nodes in enumerate(self._nodes) for node in nodes.values()]
        for site in sites:
            if site.node and isinstance(site.node.action, (FlowAction, GroupAction)):
                self._openers[site.node.action.block].append(site)
        with suppress(ExpressionError, ValueError, TypeError, LookupError):  # a malformed tree fails when evaluated
            for site in (*sites, *(_Site(0, hook) for hook in plan.hooks)):
                self._scan_node(site.node, site)
            for number, block in enumerate(plan.blocks):
                self._scan(block.outputs, _Site(number, None))

    def of(self, action: Action) -> StepDataflow:
        """Return the dataflow of an action of this plan."""
        key = id(action)
        if key not in self._steps and key in self._sites and isinstance(action, PythonAction):
            origins = {
                name[1]: {origin for origin, _ in self._trace(_Part(tree, (), self._sites[key]), "argument", set())}
                for name, tree in (action.with_[1:] if action.with_[0] == "dict" else ())
                if name[0] == "const" and isinstance(name[1], str)
            }
            self._steps[key] = StepDataflow(
                tuple(self._uses[key]),
                tuple(self._uses["state"]),
                {
                    name: tuple(sorted(self._targets[origin] for origin in sources & self._targets.keys()))
                    for name, sources in origins.items()
                    if sources - {"literal"}
                },
                tuple(name for name, sources in origins.items() if "literal" in sources),
                tuple(self._handoffs[key]),
                self._allows_pickle,
                tuple(self._mapped[key]),
            )
        return self._steps.get(key, NO_DATAFLOW)

    def mapped_in_param(self, name: str) -> list[ValuePath]:
        """Return the parts of a param that a map may iterate over."""
        return [path[1:] for path in self._mapped["params"] if path[:1] == (name,)]

    def _scan_node(self, node: Node | None, site: _Site) -> None:
        if node is None:
            return
        outer = site._replace(sees_item=False)
        for condition, condition_site in ((node.when, outer), (node.repeat and node.repeat.until, site)):
            if condition:
                self._use(_Part(condition, (), condition_site), "bool", condition)
                self._scan(condition, condition_site)
        if node.for_each:
            self._scan(node.for_each.items, outer)
            for origin, path in self._trace(_Part(node.for_each.items, (), outer), "map", self._seen["map"]):
                self._mapped[origin].append(path)
        trees = [getattr(node.action, name) for name in evaluated_fields(type(node.action))]
        for tree in (
            *trees,
            node.priority,
            *node.artifacts,
            node.for_each and node.for_each.each_key,
            *(node.cache.key if node.cache else ()),
        ):
            self._scan(tree, site)
        for key, limit in node.computed_limits:
            self._scan(limit, outer if key == MAX_PARALLEL else site)
        self._sites[id(node.action)] = site
        if isinstance(node.action, PythonAction):
            self._scan_argument(node.action.target, node.action.with_, (), site)
        self._scan_node(node.undo, site)
        self._scan_node(node.check, site)

    def _scan_argument(self, target: str, tree: Tree, position: ValuePath, site: _Site) -> None:
        """Record which results an argument holds: as a whole, or as its items."""
        if tree[0] == "dict":
            for key, value in tree[1:]:
                if key[0] == "const" and isinstance(key[1], str):
                    self._scan_argument(target, value, (*position, key[1]), site)
            return
        for inside in ((), (ITERATED,)):
            origins = list(self._trace(_Part(tree, inside, site), "handoff", set()))
            for origin, path in origins:
                self._handoffs[origin][Handoff(path, target, (*position, *inside))] = None
            if origins:
                break

    def _scan(self, tree: Any, site: _Site) -> None:
        """Record the operations of an expression."""
        if not isinstance(tree, tuple) or tree[0] in ("const", "var"):
            return
        if tree[0] in ("listcomp", "dictcomp"):
            for generator in tree[-1]:
                self._scan(generator[1], site)
                site = _bind(site, (generator,))
                for condition in generator[2]:
                    self._scan(("call", "bool", (condition,), ()), site)
            inner: Any = tree[1:-1]
        else:
            for operand, path, operation in _operations(tree):
                self._use(_Part(operand, path, site), operation, tree)
            self._scan_comparison(tree, site)
            inner = children(tree[1] if tree[0] == "python" else tree)
        for child in inner:
            self._scan(child, site)

    def _scan_comparison(self, tree: Tree, site: _Site) -> None:
        """Record a comparison whose operands may be datetimes in the same named zone.

        The operation is "fold" among results, and "zoned" if the flow itself supplies a datetime in a named zone.
        """
        match tree[1] if tree[0] == "python" else tree:
            case ("compare", first, links):
                operands = [first, *(operand for _, operand in links)]
            case ("call", name, arguments, _) if name in COMPARISONS:
                operands = list(arguments)
            case _:
                return
        parts = [_Part(operand, (), site) for operand in operands if operand[0] != "const"]
        is_zoned = tree[0] == "python" and any("zoned" in type_ for type_ in tree[2])
        results = (any(origin != "literal" for origin, _ in self._trace(part, "fold", set())) for part in parts)
        if is_zoned or len(operands) == 1 or (len(parts) > 1 and sum(results) > 1):
            for part in parts:
                self._use(part, "zoned" if is_zoned else "fold", tree)

    def _use(self, part: _Part, operation: str, tree: Tree) -> None:
        for origin, path in self._trace(part, operation, self._seen[operation]):
            if origin != "literal":
                self._uses[origin].append(ValueUse(path, operation, brief(tree)))

    def _trace(self, start: _Part, operation: str, seen: set[Any]) -> Iterator[tuple[int | str, ValuePath]]:
        """Yield where a part comes from: the `id` of a Python action, "state" or "literal", and the path in that."""
        stack, is_whole = [start], operation in _WHOLE
        while stack:
            source, path, site = stack.pop()
            key = (id(source), path, id(site.node))
            if key in seen or len(path) > MAX_PATH:
                continue
            seen.add(key)
            if isinstance(source, Node):
                if isinstance(source.action, PythonAction):
                    self._targets[id(source.action)] = source.action.target
                    yield id(source.action), path
                stack += self._node_parts(source, path, site, is_whole)
            elif source[0] == "var":
                if source[1] == "state" or (source[1], operation) == ("params", "map"):
                    yield source[1], path
                elif source[1] == "params" and self._may_be_default(path, site):
                    yield "literal", path
                stack += self._variable_parts(source[1], path, site, is_whole)
            elif source[0] == "const":
                yield "literal", path
            else:
                stack += _expression_parts(source, path, site, is_whole)

    def _may_be_default(self, path: ValuePath, site: _Site) -> bool:
        """Return whether a param may be the literal that is its default. A validator recognizes that by itself."""
        return not (site.node and is_validator(site.node.name)) and any(
            (param.name,) == path[:1] and param.default not in (None, "null") for param in self.plan.root.params
        )

    def _node_parts(self, node: Node, path: ValuePath, site: _Site, is_whole: bool) -> Iterator[_Part]:
        match node.action:
            case ValueAction(value=tree):
                yield _Part(tree, path, site)
            case FlowAction(block=block) if (outputs := self.plan.blocks[block].outputs) is not None:
                yield _Part(outputs, path, _Site(block, None))
            case GroupAction(block=block):
                for name, inner in self._nodes[block].items():
                    if _selects(path, name, is_whole):
                        yield from _out_parts(inner, path[1:], block, is_whole)

    def _variable_parts(self, name: str, path: ValuePath, site: _Site, is_whole: bool) -> Iterator[_Part]:
        """Yield the sources of the part at `path` of a variable, as it is seen from `site`.

        A group sees the names around it, so the search moves outwards until it reaches a flow. A param has two kinds
        of source: its validator, whose result replaces the value, and the argument of each call of the flow.
        """
        while True:
            node = site.node
            if node and node.for_each and site.sees_item and name in (node.for_each.name, "index"):
                step = KEYS if name == "index" else None
                yield _Part(node.for_each.items, (step, *path), _Site(site.block, node, sees_item=False))
                return
            if name.endswith(".out") and (source := self._nodes[site.block].get(name.removesuffix(".out"))):
                if source is node:  # its previous round, or the step that it undoes
                    yield _Part(source, path, _Site(site.block, source))
                else:
                    yield from _out_parts(source, path, site.block, is_whole)
                return
            openers = self._openers[site.block]
            if self.plan.blocks[site.block].kind == "flow" or not openers or openers[0].block >= site.block:
                break
            site = openers[0]
        if name == "run" and path[:1] == ("outputs",) and self.plan.root.outputs:
            yield _Part(self.plan.root.outputs, path[1:], _Site(0, None))
        for param in self.plan.blocks[site.block].params if name == "params" else ():
            validator = self._nodes[site.block].get(validator_name(param.name))
            if validator and validator is not site.node and not param.secret and _selects(path, param.name, is_whole):
                yield _Part(validator, path[1:], _Site(site.block, validator))
        for caller in openers if name == "params" else ():
            if caller.node and isinstance(caller.node.action, FlowAction):
                yield _Part(caller.node.action.with_, path, caller)


def _out_parts(node: Node, path: ValuePath, block: int, is_whole: bool) -> Iterator[_Part]:
    if node.for_each is None:
        yield _Part(node, path, _Site(block, node))
    elif _selects(path, None, is_whole):
        yield _Part(node, path[1:], _Site(block, node))


def _selects(path: ValuePath, key: str | int | None, is_whole: bool) -> bool:
    """Return whether `path` leads into the field or item `key` of a container; a key of None is any."""
    if not path or path[0] == KEYS:
        return is_whole and not path
    return not isinstance(key, str) if path[0] == ITERATED else key is None or path[0] in (None, key)


def _bind(site: _Site, generators: Any) -> _Site:
    for names, items, _ in generators:
        bound = {name: _Part(items, (ITERATED, n) if names[1:] else (ITERATED,), site) for n, name in enumerate(names)}
        site = site._replace(bound={**site.bound, **bound})
    return site


def _expression_parts(tree: Tree, path: ValuePath, site: _Site, is_whole: bool) -> Iterator[_Part]:
    """Yield the parts of its operands that an expression passes on unchanged."""
    operands: list[tuple[Tree, ValuePath]] = []
    is_inside, rest = _selects(path, None, is_whole), path[1:]
    match tree:
        case ("local", name) if name in site.bound:
            yield site.bound[name]._replace(path=(*site.bound[name].path, *path))
        case ("attr", inner, key) | ("index", inner, ("const", str() | int() as key)):
            operands = [(inner, (int(key) if isinstance(key, bool) else key, *path))]
        case ("index", inner, _):
            operands = [(inner, (None, *path))]
        case ("call", "min" | "max", (inner,), _):
            operands = [(inner, (ITERATED, *path))]
        case (
            ("and" | "or", *options)
            | ("if", _, *options)
            | ("call", "default" | "min" | "max" | "bit_and" | "bit_or", (*options,), _)
        ):
            operands = [(option, path) for option in options]
        case ("python", inner, _, _) | ("call", "datetime" | "unpack", (inner, *_), _):
            operands = [(inner, path)]
        case ("list", *items):
            operands = [
                (item, rest)
                for n, item in enumerate(items)
                if _selects(path, n, is_whole) or path[:1] == (n - len(items),)
            ]
        case ("dict", *pairs):
            operands = [
                (value, rest) for key, value in pairs if _selects(path, key[1] if key[0] == "const" else None, is_whole)
            ]
        case ("listcomp" | "dictcomp", *_, element, generators) if is_inside:
            yield _Part(element, rest, _bind(site, generators))
        case _ if is_inside:
            operands = _item_parts(tree, path)
    yield from (_Part(inner, inner_path, site) for inner, inner_path in operands)


def _item_parts(tree: Tree, path: ValuePath) -> list[tuple[Tree, ValuePath]]:
    """Return the sources of the items of a container that is built from other containers."""
    rest = path[1:]
    match tree:
        case ("slice", inner, _, _) | ("call", "values", (inner,), _):
            return [(inner, (None, *rest))]
        case ("binary", "+" | "*", *operands):
            return [(operand, (None, *rest)) for operand in operands]
        case ("call", "list" | "sorted" | "keys", (inner,), _):
            return [(inner, (ITERATED, *rest))]
        case ("call", "column", (inner, name), _):
            return [(inner, (None, str(name[1]) if name[0] == "const" else None, *rest))]
        case ("call", "dict", (inner,), _):
            return [(inner, path), (inner, (None, 1, *rest))]
    return []


def _operations(tree: Tree) -> Iterator[tuple[Tree, ValuePath, str]]:
    """Yield each operand whose type matters to the outermost operation, the part of it, and the operation's class."""
    match tree:
        case ("and" | "or", *tested, _) | ("if", *tested, _, _):
            yield from ((operand, (), "bool") for operand in tested)
        case ("compare", left, links):
            for name, right in links:
                yield from _operand_uses(name, (left, right))
                left = right
        case ("python", inner, types, _):
            name, operands = operation_of(inner)
            for operand, type_ in zip(operands, types, strict=True):
                if name == "date_replace" or (name in ("+", "-") and "datetime" in type_):
                    yield operand, (), "shift"
                elif type_ == "Any":
                    yield from (use for use in _operand_uses(name, operands) if use[0] is operand)
        case ("binary" | "unary" | "call" | "fmt" | "index" | "slice", *_):
            yield from _operand_uses(*operation_of(tree))


def _operand_uses(name: str, operands: tuple[Tree, ...]) -> Iterator[tuple[Tree, ValuePath, str]]:
    if name in ("+", "==", "!=", "in", "not in", "count") and any(map(_is_string_or_null, operands)):
        return  # the expression asks for the stored form
    if name in _OVER_ITEMS and len(operands) == 1:
        yield operands[0], (ITERATED,), _OVER_ITEMS[name]
    elif name in ("in", "not in", "count"):
        item, container = operands[::-1] if name == "count" else operands
        yield from ((item, (), "=="), (container, (ITERATED,), "=="), (container, (), "len"))
    elif name in _OPERATIONS:
        yield from ((operand, (), _OPERATIONS[name]) for operand in operands)


def _is_string_or_null(tree: Tree) -> bool:
    if tree[:2] == ("binary", "+"):
        return any(map(_is_string_or_null, tree[2:]))
    return (
        tree[0] == "format" or tree[:2] == ("call", "str") or (tree[0] == "const" and isinstance(tree[1], str | None))
    )
