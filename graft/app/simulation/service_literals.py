"""Reading `[sim.services]` from a flow's source, without running it."""

from __future__ import annotations

import ast
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import tomli
from attrs import frozen

from graft.app.flows.loading import find_flow
from graft.app.flows.python_flows import python_target
from graft.plan.sim_settings import SERVICES, Services, is_service_variable
from graft.syntax_trees import parse_module
from graft.usercode.importer import source_of

MAX_HOPS: Final = 20  # from one name to the next, since definitions may be circular


class _Computed(Exception):
    """The source does not show a value."""


def read_services(flow: str) -> Services | None:
    """Return the services that a flow's source declares, or None if only running it would tell.

    Whatever is invalid counts as undeclared, and is left for the compiler to report. Raises `UsageError`.
    """
    try:
        if (target := python_target(flow)) is None:
            declared = tomli.loads(find_flow(flow).read_text("utf-8-sig")).get("sim", {}).get("services", {})
        else:
            declared = _Module.load(target.module, target.base.resolve()).find_services(target.name)
        pairs = [(variable, kind) for variable, kind in declared.items() if kind in SERVICES]
    except _Computed:
        return None
    except (OSError, SyntaxError, ValueError, AttributeError, RecursionError):
        return ()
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
        return cls(name, base, parse_module(file.read_bytes()), file.stem == "__init__")

    def find_services(self, flow: str) -> dict[str, Any]:
        """Return the `services` in the `sim=` argument of a flow, or of all flows if it has no name."""
        module, definition = self._resolve(ast.Name(flow)) if flow else (self, self.tree)
        is_function = isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef)
        roots = getattr(definition, "decorator_list", []) if is_function else [definition]
        services: dict[str, Any] = {}
        for node in (node for root in roots for node in ast.walk(root)):
            if isinstance(node, ast.keyword) and node.arg == "sim":
                services |= module._read_services(node.value)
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
