"""Predicting which paths a Python task returns or passes to `ctx.keep`, so that they can be locked before it runs.

The argument of each `ctx.keep(…)` in the source is evaluated with the call's arguments, the module's globals and the
local variables that are assigned once. Only string and path operations are called. Helpers that get `ctx` are followed.

Locking a file when the task opens it was rejected: that misses subprocesses and native code, cannot make a coroutine
wait, and can deadlock.
"""

from __future__ import annotations

import ast
import builtins
import datetime
import inspect
import os
import re
import sys
from collections import ChainMap, Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from numbers import Number
from pathlib import Path, PurePath
from types import CodeType, FunctionType, MemberDescriptorType
from typing import Any, Final, NamedTuple
from uuid import UUID

from graft.usercode.context import Context
from graft.usercode.functions import PythonFunction
from graft.usercode.node_classes import NodeClass
from graft.usercode.source_tracking import is_project_code
from graft.utilities.lazy_imports import global_value
from graft.utilities.type_hints import signature

MAX_DEPTH: Final = 4  # nesting of helper calls
PURE_FUNCTIONS: Final = (str, int, len, format, Path, PurePath, os.fspath, os.getcwd, Path.cwd)
PURE_METHODS: Final = frozenset(
    {"absolute", "as_posix", "expanduser", "get", "joinpath", "resolve", "with_name", "with_stem", "with_suffix"}
)
UNIQUE_SOURCES: Final = frozenset(
    {"scratch", "uuid4", "mkdtemp", "mkstemp", "TemporaryDirectory", "NamedTemporaryFile"}
)
"""A path that is derived from one of these cannot collide with a path of another run."""
PLAIN_TYPES: Final = (str, bytes, Number, PurePath, datetime.date, UUID, Enum, type(None))
"""Operating on other values ahead of the call might be slow, or have side effects."""
PLAIN_CONTAINERS: Final = (dict, list, tuple, str, type(os.environ))
_WRITES_FILES: Final = re.compile(r"Path|open|dump|(?:write|save)\w*|to_(?:csv|json|parquet|excel|pickle)|subprocess")
_FILE_NAME: Final = re.compile(r"[^\n:]{1,1000}\.[A-Za-z]\w{0,9}")


class PathPrediction:
    """The paths that a call will store. If `is_complete`, no other stored path can collide with another run."""

    def __init__(self) -> None:
        self.paths: list[str] = []
        self.is_complete = True
        self.keeps_files = False


def predict_stored_paths(function: PythonFunction, arguments: Mapping[str, Any], context: Context) -> PathPrediction:
    """Predict the paths that `function` stores when called with the bound `arguments`."""
    assert function.context is not None
    target, values = function.function, {**arguments, function.context: context}
    if isinstance(node := getattr(target, "__self__", target), NodeClass):
        target, values = node.cls.execute, {"self": node.cls, **node.execute.arguments(values)}
    prediction = PathPrediction()
    _predict(target, values, prediction, MAX_DEPTH)
    return prediction


@lru_cache(maxsize=256)
def may_return_paths(function: PythonFunction) -> bool:
    """Return whether a function is annotated to return paths, or appears to write files."""
    code = getattr(inspect.unwrap(function.function), "__code__", None)
    return "Path" in str(function.returns) or (code is not None and any(map(_WRITES_FILES.fullmatch, code.co_names)))


def predict_returned_paths(
    function: PythonFunction, arguments: Mapping[str, Any], context: Context | None
) -> list[str]:
    """Predict the file names in the result of a call, as far as they are known before it runs."""
    values = _returned(function.function, {**arguments, function.context or "": context}, MAX_DEPTH)
    return [str(value) for value in values if isinstance(value, (str, PurePath)) and _FILE_NAME.fullmatch(str(value))]


def _returned(function: Any, values: dict[str, Any], depth: int) -> Iterator[Any]:
    function = inspect.unwrap(function)
    if not isinstance(function, FunctionType) or not depth:
        return
    source = _parse(function.__code__, frozenset())
    scope = _Scope(function, source, values)
    pending, origins = list[ast.AST](source.returned), dict(source.origins)
    for node in pending:
        if isinstance(node, ast.expr):
            with suppress(Exception):
                yield scope.evaluate(node)
                continue
        match node:
            case ast.Name(name) if name in origins:
                pending.append(origins.pop(name))
            case ast.Call(callee, arguments, keywords):
                with suppress(Exception):
                    helper = scope.evaluate(callee)
                    if isinstance(helper, type) and not issubclass(helper, PurePath):  # its fields may be paths
                        pending += (*arguments, *(keyword.value for keyword in keywords))
                    elif is_project_code(helper.__code__.co_filename):
                        yield from _returned(*scope.bind(node), depth - 1)
            case ast.Tuple() | ast.List() | ast.Dict() | ast.IfExp() | ast.Await():
                pending += ast.iter_child_nodes(node)


def _predict(function: Any, values: dict[str, Any], prediction: PathPrediction, depth: int) -> None:
    function = inspect.unwrap(function)
    if not isinstance(function, FunctionType):
        return
    contexts = frozenset(name for name, value in values.items() if isinstance(value, Context))
    source = _parse(function.__code__, contexts)
    if source.has_hidden_keeps:
        prediction.keeps_files, prediction.is_complete = True, False
    scope = _Scope(function, source, values)
    for argument in source.kept:
        prediction.keeps_files = True
        try:
            prediction.paths.append(os.fsdecode(scope.evaluate(argument)))
        except Exception:
            prediction.is_complete &= source.is_unique(argument)
    for call in source.helpers if depth else ():
        with suppress(Exception):
            _predict(*scope.bind(call), prediction, depth - 1)


class _Source(NamedTuple):
    """The parts of a function's source that affect the prediction."""

    kept: list[ast.expr]  # the arguments of `ctx.keep`
    helpers: list[ast.Call]  # calls that pass `ctx` on
    definitions: dict[str, ast.expr]  # variables that are assigned exactly once
    origins: dict[str, ast.expr]  # each variable's source, including `for`, `with` and unpacking
    assigned: frozenset[str]
    has_hidden_keeps: bool
    returned: tuple[ast.expr, ...] = ()

    def is_unique(self, expression: ast.expr, seen: frozenset[str] = frozenset()) -> bool:
        names = {getattr(node, "id", "") for node in ast.walk(expression)} - seen
        origins = (self.origins[name] for name in names & self.origins.keys())
        if any(getattr(node, "attr", "") in UNIQUE_SOURCES for node in ast.walk(expression)):
            return True
        return bool(names & UNIQUE_SOURCES - self.assigned) or any(
            self.is_unique(origin, seen | names) for origin in origins
        )


@lru_cache(maxsize=1024)
def _parse(code: CodeType, contexts: frozenset[str]) -> _Source:
    """Find a function's calls of `keep` and the sources of its variables. `contexts` has its names for `ctx`."""
    try:
        text = inspect.getsource(code)
        # The source of a method or a nested function is indented, and so parses only inside a block.
        nodes = list(ast.walk(ast.parse(f"if True:\n{text}" if text[0].isspace() else text)))
    except OSError, SyntaxError:
        return _Source([], [], {}, {}, frozenset(), has_hidden_keeps="keep" in code.co_names)

    def is_context(node: ast.AST) -> bool:
        return isinstance(node, ast.Name) and node.id in contexts

    keeps = [
        node for node in nodes if isinstance(node, ast.Attribute) and node.attr == "keep" and is_context(node.value)
    ]
    kept, helpers = [], []
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        operands = [call.func, *call.args, *(keyword.value for keyword in call.keywords)]
        if getattr(call.func, "attr", "") == "run_sync":  # `trio.to_thread.run_sync(ctx.keep, path)`
            call, operands = ast.Call(operands[min(1, len(operands) - 1)], call.args[1:], []), operands[1:]
        if call.func in keeps:
            kept += operands[1:2]
        elif any(map(is_context, operands)):
            helpers.append(call)

    # The order of execution is not known, so only a variable with a single assignment has a known value.
    stores = Counter(node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store))
    parameters = {node.arg for node in nodes if isinstance(node, ast.arg)}
    definitions, origins = dict[str, ast.expr](), dict[str, ast.expr]()
    for node in nodes:
        match node:
            case ast.Assign([target], value) | ast.AnnAssign(target, _, ast.expr() as value):
                if isinstance(target, ast.Name) and stores[target.id] == 1 and target.id not in parameters:
                    definitions[target.id] = value
            case ast.For(target, value) | ast.comprehension(target, value) | ast.withitem(value, ast.expr() as target):
                pass
            case _:
                continue
        origins |= {name.id: value for name in ast.walk(target) if isinstance(name, ast.Name)}
    returned = tuple(node.value for node in nodes if isinstance(node, ast.Return) and node.value)
    has_hidden_keeps = len(kept) < len(keeps)  # as in `map(ctx.keep, paths)`
    return _Source(kept, helpers, definitions, origins, frozenset(stores), has_hidden_keeps, returned)


class _Scope:
    """The variables of a call that has not started. Methods raise if a value cannot be known yet."""

    def __init__(self, function: FunctionType, source: _Source, values: dict[str, Any]) -> None:
        self._function, self._source, self._values = function, source, values

    def _lookup(self, name: str) -> Any:
        function = self._function
        if name in self._source.assigned:
            return self.evaluate(self._source.definitions[name])
        if parameter := signature(function).parameters.get(name):
            if (value := self._values.get(name, parameter.default)) is parameter.empty:
                raise LookupError(name)
            return value
        imported_locally = {"Path": Path, "os": os, "pathlib": sys.modules["pathlib"]}
        if name in function.__globals__:
            return global_value(function.__globals__, name)
        return ChainMap(vars(builtins), imported_locally)[name]

    def _operand(self, node: ast.expr) -> Any:
        if not isinstance(value := self.evaluate(node), PLAIN_TYPES):
            raise LookupError(node)
        return value

    def evaluate(self, node: ast.expr) -> Any:
        evaluate = self._operand
        match node:
            case ast.Constant(constant):
                return constant
            case ast.Name(name):
                return self._lookup(name)
            case ast.Attribute(value, name) if _is_passive(owner := self.evaluate(value), name):
                return getattr(owner, name)
            case ast.Subscript(value, index) if type(items := self.evaluate(value)) in PLAIN_CONTAINERS:
                return items[evaluate(index)]
            case ast.BinOp(left, ast.Div(), right):
                return evaluate(left) / evaluate(right)
            case ast.BinOp(left, ast.Add(), right):
                return evaluate(left) + evaluate(right)
            case ast.JoinedStr(parts):
                return "".join(map(evaluate, parts))
            case ast.FormattedValue(value, -1, spec):
                return format(evaluate(value), evaluate(spec) if spec else "")
            case ast.Call(callee, arguments, []) if _is_pure(function := self.evaluate(callee)):
                return function(*map(evaluate, arguments))
        raise LookupError(node)

    def bind(self, call: ast.Call) -> tuple[Any, dict[str, Any]]:
        """Return the helper that `call` calls, and its arguments. Those that are unknown are `Parameter.empty`."""
        helper = self.evaluate(call.func)
        declared = signature(helper)
        positional = call.args
        if isinstance(call.func, ast.Attribute) and "self" in declared.parameters:
            positional = [call.func.value, *positional]
        bound = declared.bind_partial(
            *positional, **{keyword.arg: keyword.value for keyword in call.keywords if keyword.arg}
        )
        values: dict[str, Any] = dict.fromkeys(bound.arguments, inspect.Parameter.empty)
        for name, expression in bound.arguments.items():
            with suppress(Exception):
                values[name] = self.evaluate(expression)
        return getattr(helper, "__func__", helper), values


def _is_passive(owner: Any, name: str) -> bool:
    """Return whether reading an attribute runs none of the user's code."""
    if isinstance(owner, (*PLAIN_TYPES, Context)) or type(owner) is dict:
        return True
    attribute = inspect.getattr_static(owner, name)
    is_stored = isinstance(attribute, (FunctionType, MemberDescriptorType, classmethod, staticmethod))
    return is_stored or not hasattr(type(attribute), "__get__")


def _is_pure(function: Callable[..., Any]) -> bool:
    owner = getattr(function, "__self__", None)
    if isinstance(owner, (PurePath, dict)):
        return function.__name__ in PURE_METHODS
    return isinstance(owner, (str, datetime.date)) or function in PURE_FUNCTIONS or function.__module__ == "posixpath"
