"""Static detection of tests that a reference cannot intercept: `is`, `isinstance`, `type`, `match` and `try`.

The source is walked in evaluation order, tracking which variables hold references and following them into helpers. A
helper may test a reference deliberately (`if previous is not None`), so there a test is an error only if the real value
could give a different result.

Clock, random and network calls in the flow function itself are flagged too, since every run would share their result.
"""

from __future__ import annotations

import ast
import enum
import inspect
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress
from types import ModuleType
from typing import Any, Final, NamedTuple

from attrs import define, evolve, field

from graft.plan.python_types import ANY, BOOL, NEVER, NONE, PythonType, annotated_type, either, part_type
from graft.utilities.lazy_imports import global_value
from graft.utilities.type_hints import signature, type_hints
from graft_dsl.diagnostics import Severity
from graft_dsl.python import references
from graft_dsl.python.locations import WHOLE, WrittenLocation
from graft_dsl.python.references import Misuse, Reference, async_or, is_internal
from graft_dsl.python.scope_variables import expression
from graft_dsl.python.snapshots import PACKAGE
from graft_dsl.python.sources import Definition, Position, definition_of, nodes_of, span_of
from graft_dsl.python.steps import Task

ALL: Final = frozenset({"*"})
NONDETERMINISTIC: Final[dict[str, frozenset[str]]] = {
    "datetime": frozenset({"now", "today", "utcnow"}),
    "os": frozenset({"urandom", "getrandom"}),
    "time": frozenset({"gmtime", "localtime", "monotonic", "perf_counter", "sleep", "time", "time_ns"}),
    "uuid": frozenset({"uuid1", "uuid4"}),
    **dict.fromkeys(("random", "secrets"), ALL),
    **dict.fromkeys(("aiohttp", "http", "httpx", "requests", "socket", "urllib"), ALL),
}
"""Nondeterministic functions by module."""

_NAMES: Final = frozenset(NONDETERMINISTIC).union(*NONDETERMINISTIC.values())

_PLANNING: Final = (f"{PACKAGE}.options", f"{PACKAGE}.steps", f"{PACKAGE}.verbs")
_NO_STEPS: Final = ("Param", "Retry", "flow", "secret", "task")
_TRY: Final = async_or("use `step.catch(Error, to=handler)` for `except`, `with finally_():` for `finally`")
_TYPE_PATTERNS: Final = (ast.MatchClass, ast.MatchMapping, ast.MatchSequence, ast.MatchSingleton)
_IN_TASK: Final = "move this test into a `@task`"
_FILTER: Final = "pass all the results to a `@task`, and filter them there"
_LIST: Final = "list of references"
_DICT: Final = "dict of references"


class LintFinding(NamedTuple):
    error: Misuse
    location: WrittenLocation
    severity: Severity


def lint_flow_function(function: Callable[..., Any]) -> Iterable[LintFinding]:
    """Return the mistakes in a flow function and in its helpers."""
    if (definition := definition_of(function)) is None:
        return ()
    hints = type_hints(function)
    params = {
        name: either((annotated_type(hints.get(name, Any)), *([NONE] if param.default is None else [])))
        for name, param in signature(function).parameters.items()
    }
    reader = _Reader(function, definition, params)
    with suppress(RecursionError):  # an expression that deep is reported when it is written
        reader.read()
    return reader.mistakes.values()


@define(eq=False)
class _Reader:
    """The walk through one function.

    `types` has the declared type of each variable that holds a reference, or a collection of nothing but references.
    """

    function: Callable[..., Any]  # supplies the file and the globals
    definition: Definition
    types: dict[str, PythonType]
    is_helper: bool = False
    mistakes: dict[WrittenLocation, LintFinding] = field(factory=dict)
    calls: set[Any] = field(factory=set)  # those already followed
    nested: dict[str, Definition] = field(factory=dict, init=False)
    bindings: Counter[str] = field(factory=Counter, init=False)
    dependencies: set[str] = field(factory=set, init=False)  # variables used only to order steps
    loop_variables: set[str] = field(factory=set, init=False)  # those that take the references in a collection

    def read(self) -> None:
        for node in ast.walk(self.definition):
            match node:
                case ast.Name(name, ast.Store()) | ast.arg(name):
                    self.bindings[name] += 1
                case ast.Call(ast.Attribute(_, "after"), steps) | ast.keyword("needs", ast.List(steps)):
                    self.dependencies.update(map(ast.unparse, steps))
        self.visit_all(self.definition.body)

    def visit_all(self, nodes: Iterable[ast.AST]) -> None:
        for node in nodes:
            self.visit(node)

    def visit(self, node: ast.AST) -> None:
        self.check(node)
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                self.visit(value)
                # A collection that is assigned twice may hold other values on another path.
                collection = self.collection_of(value) if self.bindings[name] == 1 else None
                self.assign(name, self.type_of(value) or collection)
            case ast.Call(ast.Attribute(ast.Name(name), "append"), [value]) | ast.Assign(
                [ast.Subscript(ast.Name(name))], value
            ) if collection := self.collection_of(ast.Name(name)):
                self.visit(value)
                self.assign(name, _collection(collection.name, [*collection.args, self.type_of(value)]))
            case ast.Attribute(ast.Name(name), "extend" | "insert" | "update" | "setdefault"):
                self.assign(name, self.type_of(node.value) if name in self.types else None)
            case ast.comprehension(target, source, conditions):
                self.visit(source)
                self.bind(target, source)
                self.visit_all(conditions)
            case ast.Name(name, ast.Store()) | ast.arg(name):
                self.types.pop(name, None)
            case (
                ast.FunctionDef() | ast.Lambda() | ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp()
            ):
                outer = dict(self.types)
                self.visit_all(sorted(ast.iter_child_nodes(node), key=lambda child: isinstance(child, ast.expr)))
                self.types = outer
                self.nested |= {node.name: node} if isinstance(node, ast.FunctionDef) else {}
            case ast.If() | ast.For() | ast.While() | ast.Try() | ast.match_case():
                before = set(self.types)
                children = list(ast.iter_child_nodes(node))
                if isinstance(node, ast.For):
                    children[:2] = [ast.comprehension(node.target, node.iter, [], 0)]
                self.visit_all(children)
                self.types = {name: t for name, t in self.types.items() if name in before or self.bindings[name] == 1}
            case _:
                self.visit_all(ast.iter_child_nodes(node))

    def assign(self, name: str, type_: PythonType | None) -> None:
        self.types.pop(name, None)
        self.types |= {name: type_} if type_ else {}

    def bind(self, target: ast.expr, source: ast.expr) -> None:
        """Assign the variables of a loop."""
        self.visit(target)
        match target, source:
            case ast.Name(name), _:
                if (collection := self.collection_of(source)) and collection.name == _LIST:
                    self.assign(name, _item_type(collection))
                    self.loop_variables.add(name)
            case ast.Tuple([_, value]), ast.Call(ast.Name("enumerate"), [items, *_]):
                self.bind(value, items)
            case ast.Tuple([_, value]), ast.Call(ast.Attribute(table, "items")):
                self.bind(value, ast.Call(ast.Attribute(table, "values")))
            case ast.Tuple(targets), ast.Call(ast.Name("zip"), sources):
                for pair in zip(targets, sources, strict=False):
                    self.bind(*pair)

    def collection_of(self, node: ast.expr) -> PythonType | None:
        """Return the type of a list or dict that holds nothing but references, and None for anything else."""
        match node:
            case ast.Name(name) if name in self.types and self.types[name].name in (_LIST, _DICT):
                return self.types[name]
            case ast.List(items) | ast.Tuple(items) | ast.Dict(_, items):
                return _collection(_DICT if isinstance(node, ast.Dict) else _LIST, map(self.type_of, items))
            case ast.ListComp(item, loops) | ast.GeneratorExp(item, loops) | ast.DictComp(_, item, loops):
                outer = dict(self.types)
                for loop in loops:
                    self.bind(loop.target, loop.iter)
                type_ = self.type_of(item)
                self.types = outer
                return _collection(_DICT if isinstance(node, ast.DictComp) else _LIST, [type_])
            case ast.Call(ast.Attribute(table, "values")) if collection := self.collection_of(table):
                return _collection(_LIST, collection.args)
        return None

    def check(self, node: ast.AST) -> None:
        match node:
            case ast.Compare(left, [ast.Is() | ast.IsNot()], [right]):
                self.check_identity(node, left, right)
                self.check_identity(node, right, left)
            case ast.Call(ast.Name("isinstance" | "hasattr" as word), [tested, _]) | ast.Compare(
                ast.Call(ast.Name("type" as word), [tested])
            ) if self.type_of(tested):
                severity: Severity = "error" if self.is_direct(tested) else "warning"
                self.report(_too_early(word, tested, _IN_TASK), span_of(node), severity)
            case ast.Match(tested, cases) if self.type_of(tested):
                if any(isinstance(part, _TYPE_PATTERNS) for case in cases for part in ast.walk(case.pattern)):
                    severity = "warning" if self.is_helper else "error"
                    self.report(_too_early("match", tested, _IN_TASK), span_of(tested), severity)
            case ast.Try(body) | ast.TryStar(body):
                if any(
                    isinstance(part, ast.Call) and self.declares_step(part) for line in body for part in ast.walk(line)
                ):
                    error = Misuse("`try` cannot catch step failures, because steps run later", _TRY, code="GR607")
                    keyword = (node.lineno, node.lineno, node.col_offset, node.col_offset + len("try"))
                    self.report(error, keyword, "warning")  # it may guard other code
            case ast.Call():
                self.follow(node)

    def check_identity(self, node: ast.Compare, tested: ast.expr, other: ast.expr) -> None:
        if (type_ := self.type_of(tested)) is None:
            return
        text, constant = ast.unparse(tested), self.constant(other)
        advice = f"use `{text} {'==' if isinstance(node.ops[0], ast.Is) else '!='} {ast.unparse(other)}` in a `when=…`"
        if constant is None:
            advice += f", or `fn.default({text}, …)`"
            is_possible = type_.name == "union" and NONE in type_.args
        elif isinstance(constant, (bool, enum.Enum)):
            is_possible = bool(type_.names & annotated_type(type(constant)).names)
        else:
            return
        if self.is_item(tested):  # A test that no declared value can change is merely redundant.
            if (is_possible or "Any" in type_.names) and text not in self.dependencies:
                self.report(_too_early("is", tested, _FILTER), span_of(node), "error")
        elif self.is_direct(tested) or (is_possible and text not in self.dependencies):
            self.report(_too_early("is", tested, advice), span_of(node), "error")
        elif self.is_helper and "Any" in type_.names and text not in self.dependencies:
            self.report(_too_early("is", tested, advice), span_of(node), "warning")

    def is_item(self, node: ast.expr) -> bool:
        """Return whether an expression reads from a collection of references."""
        names = (part for part in ast.walk(node) if isinstance(part, ast.Name))
        return any(name.id in self.loop_variables or self.collection_of(name) for name in names)

    def is_direct(self, node: ast.expr) -> bool:
        """Return whether an expression never holds anything but a reference, so that no test of it is deliberate."""
        return not self.is_helper and not (isinstance(node, ast.Name) and self.bindings[node.id] > 1)

    def follow(self, call: ast.Call) -> None:
        """Read the function that `call` passes references to."""
        function, definition = self.function, self.nested.get(getattr(call.func, "id", ""))
        positional = [self.type_of(arg) or self.collection_of(arg) for arg in call.args]
        named = {keyword.arg: self.type_of(keyword.value) for keyword in call.keywords if keyword.arg}
        if not any((*positional, *named.values())) or any(isinstance(arg, ast.Starred) for arg in call.args):
            return
        if inspect.isfunction(called := self.constant(call.func)) and not is_internal(called.__globals__):
            function, definition = called, definition_of(called)
        if definition is not None:
            names = (arg.arg for arg in (*definition.args.posonlyargs, *definition.args.args))
            types = {name: type_ for name, type_ in (*zip(names, positional, strict=False), *named.items()) if type_}
            if (key := (function, definition.lineno, *types.items())) not in self.calls:
                self.calls.add(key)
                evolve(self, function=function, definition=definition, types=types, is_helper=True).read()

    def report(self, error: Misuse, position: Position, severity: Severity) -> None:
        location = WrittenLocation(self.function.__code__.co_filename, position, WHOLE)
        if severity == "error" or location not in self.mistakes:
            self.mistakes[location] = LintFinding(error, location, severity)

    def constant(self, node: ast.expr) -> Any:
        """Return the value of a literal, a global, or an attribute of a module or a class; otherwise `...`."""
        match node:
            case ast.Constant(value):
                return value
            case ast.Name(name) if not self.bindings[name]:
                return global_value(self.function.__globals__, name, ...)
            case ast.Attribute(inner, name):
                owner = self.constant(inner)
                return getattr(owner, name, ...) if inspect.ismodule(owner) or inspect.isclass(owner) else ...
        return ...

    def type_of(self, node: ast.expr) -> PythonType | None:
        """Return the declared type of an expression that gives a reference, and None for any other."""
        match node:
            case ast.Name() if self.collection_of(node):
                return None
            case ast.Subscript(inner, ast.Constant() | ast.Name()) if collection := self.collection_of(inner):
                return _item_type(collection)
            case ast.Name(name):
                return self.types.get(name, ANY if isinstance(self.constant(node), Reference) else None)
            case ast.Attribute(inner, key) | ast.Subscript(inner, ast.Constant(str() | int() as key)):
                return part_type(type_, key) if (type_ := self.type_of(inner)) else None
            case ast.Subscript(inner) | ast.UnaryOp(_, inner):
                return self.type_of(inner) and ANY
            case ast.BinOp(left, _, right):
                return (self.type_of(right) or self.type_of(left)) and ANY
            case ast.Compare(left, [operator], [right]) if not isinstance(operator, (ast.Is, ast.IsNot)):
                return (self.type_of(left) or self.type_of(right)) and BOOL
            case ast.Call(called):
                target = self.constant(called)
                if isinstance(target, Task) and inspect.isfunction(target.function):
                    return annotated_type(type_hints(target.function).get("return", Any))
                is_fn = isinstance(called, ast.Attribute) and self.constant(called.value) is references.fn
                return ANY if is_fn or target is expression or self.declares_step(node) else None
        return None

    def declares_step(self, call: ast.Call) -> bool:
        """Return whether a call such as `quote(order).after(paid)` starts with a task, or a verb such as `shell`."""
        node: ast.expr = call
        while isinstance(node, (ast.Call, ast.Attribute)) and self.constant(node) is ...:
            if isinstance(node, ast.Attribute) and node.attr == "function":  # `task.function` runs immediately
                return False
            node = node.func if isinstance(node, ast.Call) else node.value
        target = self.constant(node)
        is_planning = any(getattr(owner, "__module__", "") in _PLANNING for owner in (target, type(target)))
        return is_planning and ast.unparse(node).rpartition(".")[2] not in _NO_STEPS


def _collection(kind: str, items: Iterable[PythonType | None]) -> PythonType | None:
    types = list(items)
    return None if None in types else PythonType(kind, (either(filter(None, types)),))


def _item_type(collection: PythonType) -> PythonType | None:
    """Return None for a collection that seems empty, since a helper may have filled it with anything."""
    return None if collection.args[0] == NEVER else collection.args[0]


def _too_early(word: str, tested: ast.expr, advice: str) -> Misuse:
    return Misuse(
        f"`{word}` is evaluated when the flow is compiled, before `{ast.unparse(tested)}` has a value", async_or(advice)
    )


def find_nondeterministic_calls(function: Callable[..., Any]) -> Iterator[tuple[str, Position]]:
    """Yield the source text and position of each nondeterministic call."""
    code = function.__code__
    if _NAMES.isdisjoint(code.co_names) and not any(
        is_nondeterministic(global_value(function.__globals__, name)) for name in code.co_names
    ):
        return
    for node in nodes_of(function):
        if isinstance(node, ast.Call) and is_nondeterministic(resolve_name(node.func, function.__globals__)):
            yield ast.unparse(node.func), span_of(node)


def resolve_name(node: ast.expr, names: dict[str, Any]) -> Any:
    """Resolve a dotted name, following only the attributes of modules and classes."""
    if isinstance(node, ast.Name):
        return global_value(names, node.id)
    if isinstance(node, ast.Attribute) and isinstance(owner := resolve_name(node.value, names), (ModuleType, type)):
        return getattr(owner, node.attr, None)
    return None


def is_nondeterministic(target: Any, modules: Container[str] = NONDETERMINISTIC) -> bool:
    """Return whether an object is a nondeterministic function of one of `modules`."""
    if isinstance(target, (ModuleType, type)) or not callable(target):
        return False
    owner = getattr(target, "__module__", None) or getattr(getattr(target, "__self__", None), "__module__", None)
    module = str(owner).partition(".")[0]
    known = NONDETERMINISTIC[module] if module in modules else frozenset()
    return known is ALL or getattr(target, "__name__", "") in known
