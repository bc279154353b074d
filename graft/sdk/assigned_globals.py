"""The refusal of a run whose task would not see a global that the caller has assigned, such as `settings.DRY_RUN`.

A worker imports the task's module anew. Sending it the value would be wrong too: a flag such as `is_open` would arrive
without the connection that it describes.

Python does not record who assigned a global. So the project's source only selects the names that some code assigns from
outside their module, which leaves out lazy state, timestamps and files that were edited after their import. What
refuses a run is an observation: another process imports the task's module, and finds another value.
"""

from __future__ import annotations

import ast
import dis
import enum
import importlib
import inspect
import json
import linecache
import os
import subprocess
import sys
from collections.abc import Hashable, Iterable, Iterator
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from functools import lru_cache
from itertools import pairwise
from pathlib import PurePath
from textwrap import dedent
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from graft.errors import UsageError
from graft.platform.launcher import python_command
from graft.sdk.processes import caller_state, child_arguments
from graft.use_cases.flows.flow_objects import worker_functions
from graft.usercode.by_value.origins import (
    imports_in,
    is_importable,
    is_importable_module,
    names_in,
    nested_code,
    project_file,
)
from graft.utilities.lazy_imports import global_value, is_lazy_import, lazy_path
from graft_dsl.python.steps import FlowFunction, Task

IMPORT_SECONDS: Final = 120
_SCALARS: Final = (type(None), int, float, str, bytes, Decimal, PurePath, date, time, timedelta, enum.Enum)
_ANY_NAME: Final = "*"

type _Source = tuple[str, dict[str, Any]]  # with its globals


class _Read(NamedTuple):
    """A plain global that a task reads, with the `repr` of its value here. A worker imports `imported` for the task."""

    task: str
    imported: tuple[str, ...]
    module: str
    name: str
    value: str


def find_assigned_global(flow: FlowFunction) -> UsageError | None:
    """Return the error for a new run of a flow, if a worker would read another value than this process has assigned."""
    reads = list(_reads_of(flow))
    names = frozenset(read.name for read, _ in reads)
    assigned = _assigned_names(_program_sources(), names) if reads else set()
    for read, functions in reads:
        spellings = {read.name, f"{read.module}.{_ANY_NAME}"}
        # A task may repeat the program's set-up in its own process.
        if not spellings & assigned or spellings & _assigned_names(_sources_of(functions), names):
            continue
        if _differs_when_imported(read, read.name in assigned, caller_state()):
            return UsageError(
                f"this program has assigned `{read.module}.{read.name}`, but `{read.task}` would read another value, "
                "since it runs in a worker, which imports that module again",
                hint="pass the value as an argument, or use a `graft.App`, which runs its tasks in this process",
            )
    return None


# What the tasks read


def _reads_of(flow: FlowFunction) -> Iterator[tuple[_Read, list[FunctionType]]]:
    """Yield each read, with the functions that its task may call."""
    # Both this list and `helpers` grow while they are iterated.
    tasks = [flow.function] if flow.is_async else []
    tasks += (function for function in worker_functions.get(flow, ()) if isinstance(function, FunctionType))
    for task in tasks:
        helpers = [task]
        found = [entry for helper in helpers for entry in _globals_of(helper, helpers, tasks)]
        # A task that is sent by value imports only the modules that it uses.
        modules = [task.__module__] if is_importable(task) else [module for module, _, _ in found]
        # What its own code assigns is the state of each process, such as a lazy connection's.
        functions = [helper for helper in helpers if isinstance(helper, FunctionType)]
        state = {name for function in functions for name in _stored_by(function.__code__)}
        for module, name, value in found:
            if name not in state and (text := _plain_repr(value)) is not None:
                yield _Read(task.__name__, tuple(dict.fromkeys(modules)), module, name, text), functions


def _globals_of(helper: Any, helpers: list[Any], tasks: list[Any]) -> Iterator[tuple[str, str, object]]:
    """Yield the globals of importable modules that a function mentions, and collect the code that it refers to."""
    if isinstance(helper, type):
        members = (getattr(member, "__func__", getattr(member, "fget", member)) for member in vars(helper).values())
        helpers += [member for member in members if isinstance(member, FunctionType) and member not in helpers]
        return
    function = inspect.unwrap(helper)
    if not isinstance(function, FunctionType) or not _is_own(function.__module__):
        return
    names = names_in(function.__code__)
    local_imports = imports_in(function.__code__, function.__globals__.get("__package__") or "")
    namespaces = [function.__globals__, *(vars(sys.modules[name]) for name in local_imports if project_file(name))]
    for namespace in namespaces:
        for name in sorted(names & namespace.keys()):
            value = namespace[name]
            if is_lazy_import(value) and project_file(lazy_path(value, name)[0]):  # A library may be slow to import.
                value = global_value(namespace, name)
            kind = type(value)  # `isinstance` would evaluate a lazy proxy.
            if issubclass(kind, ModuleType):
                if project_file(value.__name__) and all(vars(value) is not seen for seen in namespaces):
                    namespaces.append(vars(value))
            elif issubclass(kind, (Task, FlowFunction)):
                tasks += [value.function] if value.function not in tasks and hasattr(value.function, "__code__") else []
            elif issubclass(kind, (FunctionType, type)) or hasattr(kind, "cache_info"):
                helpers += [value] if value not in helpers and _is_own(value.__module__) else []
            # The globals of any other module travel with the function.
            if is_importable_module(module := namespace.get("__name__", "")):
                yield module, name, value


@lru_cache(maxsize=1024)
def _stored_by(code: CodeType) -> frozenset[str]:
    """Return the globals, and the attributes of globals, that some code assigns."""
    pairs = (pair for part in nested_code(code) for pair in pairwise(dis.get_instructions(part)))
    return frozenset(
        store.argval
        for load, store in pairs
        if store.opname == "STORE_GLOBAL" or (load.opname, store.opname) == ("LOAD_GLOBAL", "STORE_ATTR")
    )


def _is_own(module: str) -> bool:
    return project_file(module) is not None or not is_importable_module(module)


def _plain_repr(value: object, depth: int = 4) -> str | None:
    """Return a text that is the same for an equal value in any process, or None if the value is not plain data."""
    if issubclass(type(value), _SCALARS):
        return repr(value)
    if depth == 0 or type(value) not in (list, tuple, set, frozenset, dict):
        return None
    items: Any = value.items() if isinstance(value, dict) else value
    parts = [_plain_repr(item, depth - 1) for item in items]
    if None in parts:
        return None
    return repr(parts if isinstance(value, (list, tuple)) else sorted(map(str, parts)))


# What the program assigns


def _project_files() -> dict[str, str]:
    # Reading an attribute would execute a lazy module.
    loaded = [name for name, module in list(sys.modules.items()) if type(module) is ModuleType]
    return {name: file for name in loaded if (file := project_file(name))}


def _program_sources() -> list[_Source]:
    files = _project_files()
    texts = [("".join(linecache.getlines(file)), vars(sys.modules[name])) for name, file in files.items()]
    if "__main__" not in files:
        # The cells of a notebook have no modification time.
        cells = ["".join(entry[2]) for entry in list(linecache.cache.values()) if len(entry) > 1 and entry[1] is None]
        commands = [text for option, text in pairwise(sys.orig_argv) if option == "-c"]
        texts += ((text, vars(sys.modules["__main__"])) for text in (*cells, *commands))
    return texts


def _sources_of(functions: list[FunctionType]) -> Iterator[_Source]:
    for function in map(inspect.unwrap, functions):
        with suppress(OSError, TypeError):
            yield dedent(inspect.getsource(function)), function.__globals__


def _assigned_names(texts: Iterable[_Source], names: frozenset[str]) -> set[str]:
    """Return the attributes that some code sets on the project's modules. `MODULE.*` stands for computed ones."""
    modules = {name.rpartition(".")[2]: name for name in _project_files()}
    assigned = set()
    for text, namespace in texts:
        for owner, name in _assignments(text, names):
            bound = namespace.get(owner)
            module = bound.__name__ if isinstance(bound, ModuleType) else modules.get(owner.rpartition(".")[2])
            if module is not None:
                assigned.add(f"{module}.{name}" if name == _ANY_NAME else name)
    return assigned


@lru_cache(maxsize=4096)
def _assignments(source: str, names: frozenset[str]) -> list[tuple[str, str]]:
    """Return the dotted owner and the name of the attributes that some source sets, if it may set one of `names`."""
    found = []
    with suppress(SyntaxError, ValueError, RecursionError):
        is_relevant = any(word in source for word in (*names, "setattr"))
        for node in ast.walk(ast.parse(source)) if is_relevant else ():
            match node:
                case ast.Attribute(owner, name, ast.Store()):
                    found.append((ast.unparse(owner), name))
                case ast.Call(called, [first, *others]) if ast.unparse(called).endswith(("setattr", "patch", "object")):
                    if isinstance(first, ast.Constant):  # as in `mock.patch("settings.DRY_RUN", True)`
                        found.append(str(first.value).rpartition(".")[::2])
                    elif others:
                        name = str(others[0].value) if isinstance(others[0], ast.Constant) else _ANY_NAME
                        found.append((ast.unparse(first), name))
    return found


# What a worker would find


@lru_cache(maxsize=256)
def _differs_when_imported(read: _Read, is_named: bool, state: Hashable) -> bool:
    """Return whether a worker would find another value. `is_named` is False if only a computed name may be its own."""
    value = _import_value(read)
    # A value that differs in every process, like a timestamp, is no evidence that a `setattr` has changed it.
    return value not in (b"", read.value.encode()) and (is_named or value == _import_value(read))


def _import_value(read: _Read) -> bytes:
    """Import a task's module in a new process. If that fails, return nothing, since the step will report it."""
    command = python_command(*child_arguments("assigned_globals"))
    with suppress(subprocess.TimeoutExpired):
        done = subprocess.run(command, input=json.dumps(read).encode(), capture_output=True, timeout=IMPORT_SECONDS)
        return done.stdout
    return b""


def main() -> None:
    read = _Read(*json.load(sys.stdin))
    result = os.dup(1)
    os.dup2(2, 1)  # A module may print.
    for name in read.imported:
        importlib.import_module(name)
    value = getattr(importlib.import_module(read.module), read.name, ...)
    with open(result, "wb") as file:
        file.write((_plain_repr(value) or "?").encode())
    os._exit(0)  # A module may have started a thread.
