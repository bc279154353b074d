"""The tasks that an async flow can call, which no plan lists.

They are found by following the objects that the flow's function refers to: globals, closures, defaults, containers, and
the project's own helpers and classes. The body of a task is not followed, because a task that it calls is no step. A
task that is looked up by a computed name, or that only a library holds, is not found.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from types import CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final

from graft.usercode.event_loops import CodeNames
from graft.utilities.lazy_imports import global_value

MAX_ITEMS: Final = 1000  # of one container
MAX_OBJECTS: Final = 100_000


def reachable_tasks(flows: Iterable[Any], is_in_project: Callable[[ModuleType | None], bool]) -> list[Any]:
    """Return the functions of the tasks that the functions of some flows refer to, directly or through helpers."""
    search = _Search(is_in_project)
    search.follow(flows)
    return search.tasks


class _Search:
    """A search for tasks. It uses neither `getattr` nor `isinstance` on unknown objects, which activate proxies."""

    def __init__(self, is_in_project: Callable[[ModuleType | None], bool]) -> None:
        self.tasks: list[Any] = []
        self._is_in_project = is_in_project
        # Holding the objects keeps their ids valid.
        self._seen: dict[int, Any] = {}
        # The names that the code uses. A member of an object is followed only once some code has its name.
        self._names = {"__init__", "__call__", "__enter__", "__exit__", "__aenter__", "__aexit__", "__anext__"}
        self._members: list[tuple[str, Any]] = []

    def follow(self, roots: Iterable[Any]) -> None:
        pending = list(roots)
        while pending and len(self._seen) < MAX_OBJECTS:
            value = pending.pop()
            if id(value) not in self._seen:
                self._seen[id(value)] = value
                pending += self._referents(value)
            if not pending:
                pending = [member for name, member in self._members if name in self._names]
                self._members = [(name, member) for name, member in self._members if name not in self._names]

    def _referents(self, value: Any) -> Iterable[Any]:
        kind = type(value)
        # The simulator may not import the language, so it knows these classes by name.
        language_class = kind.__name__ if kind.__module__.startswith("graft_dsl.") else ""
        if language_class == "Task":
            self.tasks.append(value.function)
            return ()
        if language_class in ("FlowFunction", "Configured"):
            return [value.__wrapped__]
        if kind is FunctionType:
            return self._function_referents(value)
        if kind is MethodType:
            return [value.__func__, value.__self__]
        if kind is functools.partial:
            return [value.func, value.args, value.keywords]
        if kind in (staticmethod, classmethod, property):
            return [value.fget if kind is property else value.__func__]
        if issubclass(kind, dict):
            return islice(dict.values(value), MAX_ITEMS)
        if kind in (list, set, frozenset) or issubclass(kind, tuple):
            return islice(value, MAX_ITEMS)
        return self._object_referents(value)

    def _object_referents(self, value: Any) -> Iterable[Any]:
        """Note the members of a module, class or instance of the project, and return the classes that have more."""
        kind = type(value)
        if issubclass(kind, ModuleType):
            self._members += vars(value).items() if self._is_in_project(value) else ()
            return ()
        cls = value if issubclass(kind, type) else kind
        if cls is not SimpleNamespace and not self._is_in_project(sys.modules.get(cls.__module__)):
            return ()
        if cls is value:
            self._members += vars(cls).items()
            return list(cls.__bases__)
        # With slots, the state is a pair of tables.
        state = object.__getstate__(value)
        for table in state if isinstance(state, tuple) else (state,):
            self._members += table.items() if isinstance(table, dict) else ()
        return [cls]

    def _function_referents(self, function: FunctionType) -> Iterator[Any]:
        code = function.__code__
        cells: dict[str, Any] = {}
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            # The cell may not have been assigned yet.
            with suppress(ValueError):
                cells[name] = cell.cell_contents
        yield vars(function).get("__wrapped__")
        if not self._is_in_project(sys.modules.get(function.__globals__.get("__name__", ""))):
            return
        yield function.__defaults__
        yield function.__kwdefaults__
        self._names.update(_attribute_names(code))
        names = CodeNames(code, function.__globals__.get("__package__") or "")
        for name, *attributes in names.outer:
            yield _attribute(cells.get(name, global_value(function.__globals__, name)), attributes)
        for module, *attributes in names.imported:
            yield _attribute(sys.modules.get(module), attributes)


def _attribute(value: Any, path: Sequence[str]) -> Any:
    """Follow a path such as `billing.tasks.refund` for as long as it leads through modules."""
    for name in path:
        if not issubclass(type(value), ModuleType):
            break
        value = global_value(vars(value), name)
    return value


def _attribute_names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _attribute_names(constant)
