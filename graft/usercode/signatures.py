"""Signatures of Python targets and how they use their arguments, for compile-time checks in `graft_dsl`."""

from __future__ import annotations

import ast
import functools
import inspect
import sys
import textwrap
import typing
from collections import abc
from collections.abc import Callable, Collection
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, get_args, get_origin

from graft.errors import import_hint
from graft.plan.python_types import (
    ITERATED,
    STR,
    PythonType,
    ValuePath,
    annotated_type,
    class_kind,
    field_annotations,
    type_at,
    unwrap_annotation,
)
from graft.plan.signature import Signature, TaskOperand
from graft.usercode.annotations import type_tree
from graft.usercode.functions import PythonFunction, resolve
from graft.usercode.importer import TargetProblem
from graft.usercode.node_result import NodeResult
from graft.usercode.secret import Secret
from graft.usercode.structuring import UNIONS
from graft.values.classes import subclasses
from graft.values.registry import builtin_codecs, registered

_NEVER: Final = (abc.Callable, abc.Iterator, abc.Generator, abc.AsyncIterator, abc.AsyncGenerator, type)
_ALWAYS: Final = (Any, object, inspect.Parameter.empty, Secret, NodeResult)

_ORDERINGS: Final = (ast.Lt, ast.LtE, ast.Gt, ast.GtE)


def unpassable_class(annotation: Any, seen: tuple[Any, ...] = ()) -> str:
    """Return the name of a class without a codec that the annotation requires, or "" if there is none.

    Abstract types get the benefit of the doubt.
    """
    annotation = unwrap_annotation(annotation)
    cls, parts = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if cls in UNIONS:  # One alternative that can be passed is enough.
        names = [unpassable_class(member, seen) for member in parts]
        return names[0] if all(names) else ""
    if not isinstance(cls, type) or annotation in seen or (cls in _ALWAYS and not parts):
        return ""
    if cls is not NodeResult:  # Only its data is passed on, and that is in `parts`.
        if class_kind(cls) == "Any":
            return "" if _may_have_codec(cls) else cls.__qualname__
        if (fields := field_annotations(cls)) is not None:
            # A registered codec need not store the fields, and a TypedDict's optional keys may be absent.
            is_open = cls in registered or getattr(cls, "__optional_keys__", None)
            parts = () if is_open else tuple(hint for name, hint in fields.items() if _is_always_stored(cls, name))
    return next(filter(None, (unpassable_class(part, (*seen, annotation)) for part in parts)), "")


def _is_always_stored(cls: type, name: str) -> bool:
    return not name.startswith("_") and getattr(cls, name, ...) is not None  # as in `log: Logger = None`


def _may_have_codec(cls: type) -> bool:

    if cls in _NEVER:
        return False
    if inspect.isabstract(cls) or getattr(cls, "_is_protocol", False) or cls.__module__ in ("numbers", "msgspec"):
        return True
    return any(
        class_kind(candidate) != "Any" or candidate in registered or builtin_codecs(candidate)
        for candidate in (cls, *subclasses(cls))
    )


@lru_cache(maxsize=4096)
def untyped_operands(function: PythonFunction) -> tuple[TaskOperand, ...]:
    """Return the operands for which the function would receive a `Decimal` as a string.

    An argument without a precise annotation arrives as JSON, so a `Decimal` in it is a string. Formatting it,
    converting it or passing it on works, but `a > b` and `a * 2` give a wrong result without an exception. Only the
    function's own source is read, and a variable is followed only while it certainly holds a part of an argument.
    """
    types = {name: annotated_type(param.annotation) for name, param in function.params.items()}
    if function.config is not None or not any(word in str(t) for t in types.values() for word in ("Any", "Decimal")):
        return ()
    finder = _OperandFinder({name: (name,) for name in types}, [name for name in types if types[name] == STR])
    try:
        finder.visit_all(getattr(ast.parse(textwrap.dedent(inspect.getsource(function.function))).body[0], "body", []))
    except OSError, TypeError, SyntaxError, RecursionError:  # no usable source
        return ()

    def is_untyped(path: ValuePath) -> bool:
        names = type_at(types[str(path[0])], path[1:]).names
        return "Any" in names or {"Decimal", "str"} <= names

    return tuple(TaskOperand(path, text) for path, text in finder.operands.items() if is_untyped(path))


class _OperandFinder(ast.NodeVisitor):
    """A walk in the order of evaluation. `paths` maps each variable to the part of an argument that it holds."""

    def __init__(self, paths: dict[str, ValuePath], strings: Collection[str] = ()) -> None:
        self.paths = paths
        self.strings = strings  # the parameters that are declared as `str`
        self.operands: dict[ValuePath, str] = {}

    def visit_all(self, nodes: list[ast.stmt] | list[ast.expr]) -> None:
        for node in nodes:
            self.visit(node)

    def visit(self, node: ast.AST) -> None:
        match node:
            case ast.Assign([target], value):
                self.visit(value)
                self._bind(target, self._path(value))
            case ast.For(target, items, body) | ast.comprehension(target, items, body):
                self.visit(items)
                self._bind(target, self._item_path(items))
                self.visit_all(body)
            case ast.ListComp() | ast.SetComp() | ast.GeneratorExp() | ast.DictComp():
                names = set(self.paths)
                for child in sorted(ast.iter_child_nodes(node), key=lambda child: isinstance(child, ast.expr)):
                    self.visit(child)
                self.paths = {name: path for name, path in self.paths.items() if name in names}
            case ast.Name(name, ast.Store()):
                self.paths.pop(name, None)
            case ast.Subscript(ctx=ast.Store()):
                self._forget(self._path(node) or self._path(node.value))
            case ast.Expr(ast.Call(ast.Attribute(changed, "update"))) | ast.Match(changed):
                self._forget(self._path(changed))
            case ast.Expr(ast.Call(ast.Name(name), arguments)) if name != "print":  # may convert them in place
                self.generic_visit(node)
                for argument in arguments:
                    self._forget(self._path(argument))
            case ast.Call(ast.Name("isinstance" | "type"), [tested, *_]):
                self._forget(self._path(tested))
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.Lambda() | ast.ClassDef():
                pass
            case _:
                for path in filter(None, self._operands(node)):
                    self.operands.setdefault(path, ast.unparse(node))
                self.generic_visit(node)

    def _bind(self, target: ast.expr, path: ValuePath | None) -> None:
        self.visit(target)
        if path and isinstance(target, ast.Name):
            self.paths[target.id] = path

    def _forget(self, path: ValuePath | None) -> None:
        """Stop following an argument whose type the function handles itself."""
        self.paths = {name: other for name, other in self.paths.items() if not path or other[0] != path[0]}

    def _operands(self, node: ast.AST) -> list[ValuePath | None]:
        match node:
            case ast.BinOp(left, ast.Mult(), right) | ast.AugAssign(left, ast.Mult(), right):
                return [self._path(left), self._path(right)]
            case ast.Compare(left, [operator, *_], others) if isinstance(operator, _ORDERINGS):
                return list(map(self._path, (left, *others)))
            case ast.Compare(left, [ast.Eq() | ast.NotEq()], [ast.Constant(int() | float())]):
                return [self._path(left)]
            case ast.Compare(left, [ast.Eq() | ast.NotEq()], [ast.Call(ast.Name("Decimal"))]):
                return [self._path(left)]
            case ast.Call(ast.Name("min" | "max" | "sorted" | "sum"), arguments, keywords):
                paths = [self._item_path(arguments[0])] if len(arguments) == 1 else list(map(self._path, arguments))
                return [self._key_path(path, keywords) for path in paths]
            case ast.Call(ast.Attribute(items, "sort"), [], keywords):
                return [self._key_path(self._item_path(items), keywords)]
            case (
                ast.BinOp(left, ast.Add(), right)
                | ast.AugAssign(left, ast.Add(), right)
                | ast.Compare(left, [ast.Eq() | ast.NotEq()], [right])
            ):
                paths = [self._path(left), self._path(right)]
                is_untyped = all(path and path[0] not in self.strings for path in paths)
                return paths if is_untyped else []  # any other operand may be a string, as in `"$" + price`
        return []

    def _path(self, node: ast.expr) -> ValuePath | None:
        match node:
            case ast.Name(name):
                return self.paths.get(name)
            case (
                ast.Subscript(inner, ast.Constant(str() | int() as key))
                | ast.Call(ast.Attribute(inner, "get"), [ast.Constant(str() as key), *_])
                | ast.Attribute(inner, key)
            ):
                return (*path, key) if (path := self._path(inner)) else None
        return None

    def _item_path(self, node: ast.expr) -> ValuePath | None:
        match node:
            case ast.GeneratorExp(item, [loop]) | ast.ListComp(item, [loop]):
                inner = _OperandFinder(dict(self.paths))
                inner.visit(loop)
                return inner._path(item)
            case ast.Call(ast.Attribute(mapping, "values"), []):
                return (*path, None) if (path := self._path(mapping)) else None
        return (*path, ITERATED) if (path := self._path(node)) else None

    def _key_path(self, item: ValuePath | None, keywords: list[ast.keyword]) -> ValuePath | None:
        """Return the part of an item that a sort compares."""
        match next((keyword.value for keyword in keywords if keyword.arg == "key"), None):
            case None:
                return item
            case ast.Lambda(ast.arguments(args=[argument]), body) if item:
                return _OperandFinder({argument.arg: item})._path(body)
        return None


def signature(target: str, base: str) -> Signature:
    """Import `target` in this process, for a flow in the directory `base`, and return its signature.

    Raises LookupError if the target is missing or its import fails.
    """
    return resolved_signature(lambda target: resolve(target, Path(base)), target)


def resolved_signature(resolver: Callable[[str], PythonFunction], target: str) -> Signature:
    """Return the signature of the function that `resolver` finds. Raises like `signature`."""
    try:
        return signature_of(resolver(target))
    except TargetProblem:
        raise
    except (Exception, SystemExit, GeneratorExit) as error:
        raise _import_failed(target, error) from error


@functools.lru_cache(maxsize=4096)
def signature_of(function: PythonFunction) -> Signature:
    params = tuple(
        (param.name, _declared_type(param.annotation, True), param.required) for param in function.params.values()
    )
    annotations = {param.name: param.annotation for param in function.params.values()} | {"return": function.returns}
    return Signature(
        params=params,
        returns=_declared_type(function.returns, False),
        accepts_any=function.accepts_any,
        context=function.context,
        is_async=function.is_async,
        doc=function.doc,
        python_returns=result_type(function),
        untyped_operands=untyped_operands(function),
        unpassable=tuple((name, cls) for name, hint in annotations.items() if (cls := unpassable_class(hint))),
        is_wrapped=function.is_wrapped,
        task_options=function.task_options,
    )


@functools.lru_cache(maxsize=4096)
def result_type(function: PythonFunction) -> PythonType:
    """Return the Python type that a function declares for its result."""
    return annotated_type(result_annotation(function))


def result_annotation(function: PythonFunction) -> Any:
    """Return the annotation of a function's result, which excludes any state update."""
    annotation = function.returns
    if annotation is NodeResult or get_origin(annotation) is NodeResult:
        (annotation,) = get_args(annotation) or (Any,)
    return annotation


def _declared_type(annotation: Any, argument: bool) -> Any | None:
    if annotation is inspect.Parameter.empty or annotation is NodeResult:
        return None
    if get_origin(annotation) is NodeResult:  # state updates are not part of the result
        (annotation,) = get_args(annotation)
    return type_tree(annotation, argument=argument)


def _import_failed(target: str, error: BaseException) -> TargetProblem:
    module = target.partition(":")[0]
    frame = error.__traceback__
    location = ""
    while frame is not None:  # find the innermost frame
        code = frame.tb_frame.f_code
        if not code.co_filename.startswith("<frozen"):
            location = f" ({code.co_filename}:{frame.tb_lineno})"
        frame = frame.tb_next
    if isinstance(error, SyntaxError):
        location = f" ({error.filename}:{error.lineno})"
    text = str(error) or type(error).__name__
    return TargetProblem(
        f"importing module `{module}` (required by `{target}`) failed: {type(error).__name__}: {text}{location}",
        type=f"python.{type(error).__name__}",
        hint=import_hint(sys.executable) if isinstance(error, ImportError) else "",
    )
