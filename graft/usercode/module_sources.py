"""Static inspection of the names that code uses and that modules define. Nothing is imported or executed."""

from __future__ import annotations

import ast
import dis
import sys
import warnings
from collections import defaultdict
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path
from types import CodeType
from typing import Final

_LOADS: Final = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_DEREF", "LOAD_FAST", "STORE_FAST_LOAD_FAST")


def is_user_module(name: str, file: str, package: str) -> bool:
    """Return whether a module is user code rather than a library. Everything in `package` is."""
    top = name.partition(".")[0]
    if top in sys.stdlib_module_names or top in ("graft", "graft_dsl"):
        return False
    return top == package or not ("site-packages" in file or "dist-packages" in file)


class CodeNames:
    """The names in a code object and those nested in it. Relative imports start from `package`.

    Attributes:
        outer: The global and free variables that it reads, with their attributes, such as `["asyncio", "sleep"]`.
        imported: The same for its local imports, as absolute paths.
        awaits: Whether it contains `await`, `async with` or `async for`.
    """

    def __init__(self, code: CodeType, package: str) -> None:
        self.awaits = False
        self._package = package
        self._imports: dict[str, list[str]] = defaultdict(list)
        reads = list(self._scan(code))
        self.outer = [path for path, is_global in reads if is_global or path[0] in code.co_freevars]
        self.imported = [[*origin.split("."), *path[1:]] for path, _ in reads for origin in self._imports[path[0]]]

    def _scan(self, code: CodeType) -> Iterator[tuple[list[str], bool]]:
        instructions = [(op.opname, op.argval) for op in dis.get_instructions(code) if op.opname != "EXTENDED_ARG"]
        module, origin, members = "", "", None
        for index, (operation, argument) in enumerate(instructions):
            names = argument if isinstance(argument, tuple) else (argument,)  # Python 3.13 fuses instructions
            self.awaits |= operation in ("GET_AWAITABLE", "GET_ANEXT")
            if operation == "IMPORT_NAME":
                (_, level), (_, members) = instructions[index - 2 : index]
                module = _absolute(argument, level, self._package)
                origin = module.partition(".")[0]
            elif operation == "IMPORT_FROM":
                origin = f"{module}.{argument}" if members else module
            elif origin and operation.startswith("STORE_"):
                self._imports[names[0]].append(origin)
                origin = ""
            elif isinstance(argument, CodeType):
                yield from self._scan(argument)
            if operation.startswith(_LOADS):
                end = index + 1
                while instructions[end][0] in ("LOAD_ATTR", "LOAD_METHOD"):
                    end += 1
                attributes = [name for _, name in instructions[index + 1 : end]]
                yield from (([name], False) for name in names[:-1] if operation.startswith("LOAD_"))
                yield [names[-1], *attributes], operation in ("LOAD_GLOBAL", "LOAD_NAME")


class ModuleSource:
    """The top-level names of a source file. An unreadable or invalid file has none.

    Attributes:
        imports: The absolute paths that each name is imported from. Star imports are under `*`.
        definitions: The statements that define each of the other names.
    """

    def __init__(self, name: str, file: Path) -> None:
        self.package = name if file.stem == "__init__" else name.rpartition(".")[0]
        self.imports: dict[str, list[str]] = defaultdict(list)
        self.definitions: dict[str, list[ast.stmt]] = defaultdict(list)
        try:
            with warnings.catch_warnings(action="ignore"):
                self._collect(ast.parse(file.read_bytes()))
        except (OSError, SyntaxError, ValueError):
            pass  # the import reports it

    def _collect(self, node: ast.AST) -> None:
        match node:
            case ast.Import(aliases):
                for alias in aliases:
                    top = alias.name.partition(".")[0]
                    self.imports[alias.asname or top].append(alias.name if alias.asname else top)
            case ast.ImportFrom(module, aliases, level):
                origin = _absolute(module or "", level, self.package)
                for alias in aliases:
                    self.imports[alias.asname or alias.name].append(f"{origin}.{alias.name}".removesuffix(".*"))
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                self.definitions[name].append(node)
            case ast.Assign() | ast.AnnAssign():
                for target in ast.walk(node):
                    if isinstance(target, ast.Name) and isinstance(target.ctx, ast.Store):
                        self.definitions[target.id].append(node)
            case _:
                for child in ast.iter_child_nodes(node):
                    self._collect(child)

    def names_in(self, name: str) -> CodeNames:
        """Return the names that the definitions of `name` use. Raises SyntaxError."""
        return CodeNames(compile(ast.Module(self.definitions[name], []), name, "exec"), self.package)


def _absolute(module: str, level: int, package: str) -> str:
    try:
        return resolve_name("." * level + module, package)
    except ImportError:
        return module
