"""Reading `[sim.services]` from a flow's source, without running it."""

from __future__ import annotations

import ast
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from attrs import frozen

from graft.errors import UsageError
from graft.plan.sim_settings import SERVICES, Services, is_service_variable
from graft.platform.files import read_file
from graft.programs.dag_builder import python_target
from graft.programs.flow_files import find_flow
from graft.usercode.importer import source_of
from graft.utilities.toml_parser import parse_toml

MAX_HOPS: Final = 20  # from one name to the next, since definitions may be circular


class _Computed(Exception):
    """The source does not show a value."""


class _ComputedSettings(_Computed):
    """The source has `sim` settings, but does not show their services."""


def read_services(flow: str) -> Services | None:
    """Return the services that a flow's source declares, or None if only running it would tell.

    Whatever is invalid counts as undeclared, and is left for the compiler to report. Raises `UsageError`.
    """
    try:
        return _read(flow, is_whole_module=False)
    except _Computed:
        return None


def read_services_of_module(flow: str) -> Services | None:
    """Return the services of a flow and of the others in its module, or None if one computes its `sim` settings."""
    services: dict[str, str] = {}
    for is_whole_module in (True, False):  # The flow itself may be imported from another module.
        try:
            services.update(_read(flow, is_whole_module=is_whole_module))
        except _ComputedSettings:
            return None
        except _Computed, UsageError:  # Its definition cannot be found.
            continue
    return tuple(sorted(services.items()))


def names_variable(flow: str) -> bool:
    """Return whether FLOW may name a variable of a module, as opposed to a file or a `def`."""
    target = python_target(flow)
    if target is None or not target.name.isidentifier():
        return False
    try:
        module = _Module.load(target.module, target.base.resolve())
    except _Computed, OSError, SyntaxError, ValueError, RecursionError:  # The compiler reports it.
        return False
    try:
        _, definition = module._resolve(ast.Name(target.name))
    except _Computed, OSError, SyntaxError, ValueError, RecursionError:
        return True
    return not isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef)


def _read(flow: str, *, is_whole_module: bool) -> Services:
    try:
        if (target := python_target(flow)) is None:
            declared = parse_toml(read_file(find_flow(flow)).decode("utf-8-sig")).get("sim", {}).get("services", {})
        else:
            module = _Module.load(target.module, target.base.resolve())
            declared = module.find_services("" if is_whole_module else target.name)
    except OSError, SyntaxError, ValueError, AttributeError, RecursionError:
        return ()
    return valid_services(declared)


def valid_services(declared: object) -> Services:
    """Return the valid entries of a `services` table."""
    entries = declared.items() if isinstance(declared, Mapping) else ()
    pairs = [(str(variable), kind) for variable, kind in entries if kind in SERVICES]
    return tuple(sorted((variable, kind) for variable, kind in pairs if is_service_variable(variable)))


@frozen
class _Module:
    """The syntax tree of a module, in which the names of constants can be followed, also to other modules."""

    name: str
    base: Path
    tree: ast.Module
    is_package: bool

    @classmethod
    def load(cls, name: str, base: Path) -> _Module:
        file = source_of(f"{name}:flow", base)
        if file is None or file.suffix != ".py":
            raise _Computed
        return cls(name, base, ast.parse(file.read_bytes()), file.stem == "__init__")

    def find_services(self, flow: str) -> dict[str, Any]:
        """Return the `services` in the `sim=` argument of a flow, or of all flows if it has no name."""
        module, definition = self._resolve(ast.Name(flow)) if flow else (self, self.tree)
        is_function = isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef)
        roots = getattr(definition, "decorator_list", []) if is_function else [definition]
        services: dict[str, Any] = {}
        for node in (node for root in roots for node in ast.walk(root)):
            if isinstance(node, ast.keyword) and node.arg == "sim":
                try:
                    services |= module._read_services(node.value)
                except _Computed:
                    raise _ComputedSettings from None
        return services

    def _read_services(self, settings: ast.AST) -> dict[str, Any]:
        if (entry := self._entries(settings).get("services")) is None:
            return {}
        module, table = entry
        return {variable: owner._string(kind) for variable, (owner, kind) in module._entries(table).items()}

    def _entries(self, node: ast.AST) -> Mapping[str, tuple[_Module, ast.AST]]:
        """Return the unevaluated values of a dictionary, each with the module in which it is written."""
        module, node = self._resolve(node)
        pairs: list[tuple[str | None, ast.AST]]
        match node:
            case ast.Dict(keys, values):
                names = [None if key is None else module._string(key) for key in keys]  # None stands for `**`
                pairs = list(zip(names, values, strict=True))
            case ast.Call(ast.Name("dict"), [], keywords):
                pairs = [(keyword.arg, keyword.value) for keyword in keywords]
            case ast.BinOp(left, ast.BitOr(), right):
                pairs = [(None, left), (None, right)]
            case _:
                raise _Computed
        entries: dict[str, tuple[_Module, ast.AST]] = {}
        for key, value in pairs:
            entries |= module._entries(value) if key is None else {key: (module, value)}
        return entries

    def _string(self, node: ast.AST) -> str:
        _, node = self._resolve(node)
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            return node.value
        raise _Computed

    def _resolve(self, node: ast.AST) -> tuple[_Module, ast.AST]:
        """Follow a name to its definition."""
        module = self
        for _ in range(MAX_HOPS):
            if not isinstance(node, ast.Name):
                return module, node
            module, node = module._look_up(node.id)
        raise _Computed

    def _look_up(self, name: str) -> tuple[_Module, ast.AST]:
        for statement in reversed(self.tree.body):
            match statement:
                case ast.Assign([ast.Name(target)], value) | ast.AnnAssign(ast.Name(target), _, ast.expr() as value):
                    if target == name:
                        return self, value
                case ast.FunctionDef(target) | ast.AsyncFunctionDef(target) if target == name:
                    return self, statement
                case ast.ImportFrom(source, aliases, level):
                    for alias in aliases:
                        if (alias.asname or alias.name) == name:
                            return _Module.load(self._absolute(source, level), self.base), ast.Name(alias.name)
        raise _Computed

    def _absolute(self, source: str | None, level: int) -> str:
        """Return the full name of the module in a `from` statement."""
        parts = self.name.split(".")
        package = parts[: len(parts) - level + self.is_package] if level else []
        return ".".join(filter(None, [*package, source]))
