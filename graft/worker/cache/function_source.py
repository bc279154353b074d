"""A digest of the part of a module that one function can depend on.

Every statement counts unless it is known to be inert: a plain function, task, flow or constant that the rest never
mentions, even in a string. Classes, imports and any code that runs on import therefore always count. So does a function
that shares a mutable global with the rest. Where names may be looked up dynamically, the whole file counts.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import Final

from attrs import frozen

from graft.platform.files import read_file

_INTROSPECTION: Final = ("__globals__", "f_globals", "getmodule", "modules", "import_module", "__import__")
"""Names that let any module reach the globals of another."""
_DYNAMIC: Final = frozenset(
    {*_INTROSPECTION, "globals", "locals", "vars", "eval", "exec", "inspect", "_getframe", "__file__", "__name__"}
)
_IMMUTABLE_FACTORIES: Final = frozenset({"getLogger", "Path", "compile", "timedelta", "Decimal", "frozenset", "getenv"})
_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)
_LITERAL_PARTS: Final = (ast.Constant, ast.Tuple, ast.BinOp, ast.UnaryOp, ast.operator, ast.unaryop, ast.Load)


@frozen(eq=False)
class _Statement:
    digest: bytes  # ignores comments and layout
    defines: str  # empty unless the statement is inert
    is_constant: bool
    names: frozenset[str]  # identifiers and attributes
    mentions: frozenset[str]  # `names`, and the words in strings
    mutates: frozenset[str]  # globals that it makes mutable, or assigns to


@lru_cache(maxsize=1024)
def function_digest(source: bytes, target: str) -> str:
    """Return a digest of what `target` uses in its module `source`, or the SHA-256 of all of it if that is unclear."""
    module, _, name = target.partition(":")
    statements, mentioned = _statements(source), {name.partition(".")[0]}
    mutable = {variable for statement in statements for variable in statement.mutates}
    used: dict[_Statement, None] = {}
    read: set[str] = set()  # a mutable global matters only if something besides its assignment mentions it
    while added := [
        statement
        for statement in statements
        if statement not in used
        and (
            not statement.defines
            or statement.defines in mentioned
            or not statement.names.isdisjoint(read & mutable)
            or (statement.is_constant and "query" in read)  # pandas resolves `@name` in an argument
        )
    ]:
        used.update(dict.fromkeys(added))
        mentioned.update(*(statement.mentions for statement in added))
        read.update(*(statement.names for statement in added))
    if not statements or not name or read & _DYNAMIC or f"import {module.rpartition('.')[2]}" in read:
        return sha256(source).hexdigest()
    return sha256(b"".join(statement.digest for statement in statements if statement in used)).hexdigest()


def is_self_contained(modules: Sequence[Path]) -> bool:
    """Return whether the first of a step's `target_modules` is out of reach of the others. Raises OSError."""
    own = modules[0].parent.name if modules[0].stem == "__init__" else modules[0].stem
    pattern = re.compile(rf"\b(?:{'|'.join((re.escape(own), *_INTROSPECTION))})\b".encode())
    return all(file.suffix == ".py" for file in modules) and not any(
        pattern.search(read_file(file)) for file in modules[1:]
    )


@lru_cache(maxsize=64)
def _statements(source: bytes) -> list[_Statement]:
    try:
        body = [node for node in ast.parse(source).body if not _is_main_guard(node)]
        graft = _graft_names(body)
        return [_describe(node, graft) for node in body]
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return []


def _is_main_guard(node: ast.stmt) -> bool:
    return isinstance(node, ast.If) and not node.orelse and ast.unparse(node.test) == "__name__ == '__main__'"


def _graft_names(body: list[ast.stmt]) -> set[str]:
    """Return the names that are bound only by importing Graft. Its decorators register nothing."""
    graft: set[str] = set()
    others: set[str] = set()
    for statement in body:
        for node in [statement] if isinstance(statement, _FUNCTIONS) else ast.walk(statement):
            if isinstance(node, ast.Import | ast.ImportFrom):
                for alias in node.names:
                    is_graft = getattr(node, "module", alias.name) == "graft"
                    (graft if is_graft else others).add(alias.asname or alias.name)
            elif isinstance(node, (*_FUNCTIONS, ast.ClassDef)):
                others.add(node.name)
            elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                others.add(node.id)
    return set() if "*" in others else graft - others


def _describe(node: ast.stmt, graft: set[str]) -> _Statement:
    defines, is_immutable = "", False
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            defines = node.name if _is_inert_function(node, graft) else ""
        case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), ast.Name(), ast.expr() as value):
            defines = name if all(isinstance(part, _LITERAL_PARTS) for part in ast.walk(value)) else ""
            is_immutable = bool(defines) or (isinstance(value, ast.Call) and _callee(value) in _IMMUTABLE_FACTORIES)
    names = frozenset(_names(node))
    strings = (part.value for part in ast.walk(node) if isinstance(part, ast.Constant) and isinstance(part.value, str))
    is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    return _Statement(
        digest=sha256(ast.dump(node).encode()).digest(),
        defines="" if defines.startswith("__") else defines,
        is_constant=is_immutable,
        names=names,
        mentions=names.union(() if is_docstring else re.findall(r"\w+", " ".join(strings))),
        mutates=frozenset(() if is_immutable else _mutated(node)),
    )


def _is_inert_function(node: ast.FunctionDef | ast.AsyncFunctionDef, graft: set[str]) -> bool:
    """Return whether executing a `def` statement calls none of the user's code."""
    evaluated = [part for root in (*node.decorator_list, node.args, node.returns) if root for part in ast.walk(root)]
    calls = (part for part in evaluated if isinstance(part, ast.Call) and _callee(part) not in _IMMUTABLE_FACTORIES)
    return all(_root(called) in graft for called in (*node.decorator_list, *calls)) and not any(
        isinstance(part, ast.NamedExpr) for part in evaluated
    )


def _names(node: ast.AST) -> Iterator[str]:
    """Yield the names that a statement reads. An import yields `import NAME` as well."""
    match node:
        case ast.Call(_, [ast.Name("__name__")], []) if _callee(node) == "getLogger":
            yield from _names(node.func)
            return
        case ast.Name(name, ast.Load() | ast.Del()) | ast.AugAssign(ast.Name(name)):
            yield name
        case ast.Attribute(_, name) if name != "__name__":
            yield name
        case ast.Global(names):
            yield from names
        case ast.alias(name) | ast.ImportFrom(str(name)):
            yield from (f"{prefix}{part}" for part in name.split(".") for prefix in ("", "import "))
    for child in ast.iter_child_nodes(node):
        yield from _names(child)


def _mutated(statement: ast.stmt) -> Iterator[str]:
    parts = list(ast.walk(statement))
    assigned = {part.id for part in parts if isinstance(part, ast.Name) and isinstance(part.ctx, ast.Store)}
    local = assigned | {part.arg for part in parts if isinstance(part, ast.arg)}
    if not isinstance(statement, (*_FUNCTIONS, ast.ClassDef)):
        yield from assigned
    for part in parts:
        if isinstance(part, ast.Global):
            yield from part.names
        elif isinstance(part, ast.Attribute | ast.Subscript) and not isinstance(part.ctx, ast.Load):
            yield from {_root(part)} - local


def _callee(call: ast.Call) -> str:
    return str(getattr(call.func, "attr", getattr(call.func, "id", "")))


def _root(node: ast.expr) -> str:
    """Return `a` for `a.b[c](d)`."""
    while isinstance(node, ast.Attribute | ast.Subscript | ast.Call):
        node = node.func if isinstance(node, ast.Call) else node.value
    return node.id if isinstance(node, ast.Name) else ""
