"""The declarations that a simulation needs before it imports any of the user's code.

Compiling a flow imports its modules, which may open files and connections. So the confinement and the servers must be
in place earlier, and the flow's file is read as text. The compiled flow has the last word: the driver restarts if it
has unexpected real tasks, and `check_services` refuses unexpected services.
"""

from __future__ import annotations

import ast
import re
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from graft.app.flows.python_flows import python_target
from graft.errors import UsageError
from graft.plan.sim_settings import SERVICES, Services, is_service_variable
from graft.syntax_trees import parse_module
from graft.usercode.importer import source_of

_REAL: Final = re.compile(rb"""(?m)^[^#\n]*\breal["']?\s*[=:]\s*[Tt]rue""")


def declares_real_tasks(flow: str) -> bool:
    """Return whether the flow's file contains `real = true`."""
    return _REAL.search(_read_source(flow)) is not None


def declared_services(flow: str) -> Services:
    """Return the `[sim.services]` of a TOML flow, or those that are literals in the file of a Python flow."""
    source = _read_source(flow)
    tables: list[object] = []
    with suppress(SyntaxError, ValueError, RecursionError, AttributeError):  # the compiler reports these
        if python_target(flow) is None:
            tables.append(tomllib.loads(source.decode("utf-8-sig")).get("sim", {}).get("services"))
        else:
            tables.extend(_service_literals(parse_module(source)))
    services = {
        variable: kind
        for table in tables
        if isinstance(table, dict)
        for variable, kind in table.items()
        if kind in SERVICES and isinstance(variable, str) and is_service_variable(variable)
    }
    return tuple(sorted(services.items()))


def check_services(flow: str, compiled: Services) -> None:
    """Raise `UsageError` if a compiled flow has a service that `declared_services` did not find."""
    for variable, kind in sorted(set(compiled) - set(declared_services(flow))):
        raise UsageError(
            f"the service {variable} must be declared literally in the file of {flow}",
            hint="its server starts before any module is imported; "
            f'write `@flow(sim={{"services": {{"{variable}": "{kind}"}}}})`',
        )


def _service_literals(module: ast.Module) -> Iterator[object]:
    for node in ast.walk(module):
        values: list[ast.expr] = []
        if isinstance(node, ast.keyword) and node.arg == "services":
            values = [node.value]
        elif isinstance(node, ast.Dict):
            entries = zip(node.keys, node.values, strict=True)
            values = [value for key, value in entries if isinstance(key, ast.Constant) and key.value == "services"]
        for value in values:
            with suppress(ValueError, TypeError):  # it is computed
                yield ast.literal_eval(_assigned_value(module, value))


def _assigned_value(module: ast.Module, value: ast.expr) -> ast.expr:
    """Return the expression that the module assigns to a name, or else `value` itself."""
    for statement in module.body if isinstance(value, ast.Name) else ():
        if isinstance(statement, ast.Assign | ast.AnnAssign) and statement.value is not None:
            target = statement.targets[0] if isinstance(statement, ast.Assign) else statement.target
            if ast.unparse(target) == ast.unparse(value):
                return statement.value
    return value


def _read_source(flow: str) -> bytes:
    if (target := python_target(flow)) is not None:
        file = source_of(f"{target.module}:flow", target.base)
    else:
        file = Path(flow, "flow.toml") if Path(flow).is_dir() else Path(flow)
    try:
        return file.read_bytes() if file is not None and file.is_file() else b""
    except OSError:  # the compiler reports it
        return b""
