"""Conversion of exception classes to error patterns.

An error records only its own class name, so a class in `catch` or `retry` is expanded to its subclasses. To be
independent of other imports, only subclasses named in the class's module or the flow's module count.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from graft_dsl.python.recording import RecordedNode, iter_nodes
from graft_dsl.python.references import Misuse
from graft_dsl.python.scope_variables import global_names
from graft_dsl.suggest import format_names

_ALL = (Exception, BaseException)


def error_pattern(cls: type[Any]) -> str:
    return "python" if cls in _ALL else f"python.{cls.__name__}"


def with_subclasses(errors: Sequence[Any], flow_globals: Mapping[str, Any]) -> list[Any]:
    """Append the patterns of the subclasses of each exception class in `errors`."""
    subclasses: set[type[Any]] = set()
    for cls in (candidate for candidate in errors if isinstance(candidate, type) and candidate not in _ALL):
        module_globals = getattr(sys.modules.get(cls.__module__), "__dict__", {})
        known = (
            candidate for candidate in (*module_globals.values(), *flow_globals.values()) if isinstance(candidate, type)
        )
        subclasses.update(candidate for candidate in known if cls in candidate.__mro__ and candidate not in errors)
    return [*errors, *sorted(set(map(error_pattern, subclasses)))]


def find_missed_subclasses(node: RecordedNode, flow_globals: Mapping[str, Any]) -> Iterator[Misuse]:
    """Yield a warning for each class in `catch` or `retry` that misses subclasses from a package that `node` uses."""
    retry = node.options().get("retry")
    rules = [retry.get(key) for key in ("on", "never")] if isinstance(retry, Mapping) else []
    rules += [catch.value["on"] for catch in node.catches]
    errors = [error for rule in rules if isinstance(rule, (list, tuple)) for error in rule]
    classes = [error for error in errors if isinstance(error, type) and error not in _ALL]
    if not classes:
        return
    patterns = {error_pattern(e) if isinstance(e, type) else str(e) for e in with_subclasses(errors, flow_globals)}
    steps = (node, *(iter_nodes(node.inner) if node.inner else ()))
    packages = {name for step in steps if step.kind == "python" for name in _packages_used(step.payload.function)}
    for cls in classes:
        subclasses = [sub for sub in _subclasses(cls) if _package(sub) in packages and not sub.__name__.startswith("_")]
        considered = {_package(sub) for sub in subclasses if error_pattern(sub) in patterns}
        missed = [sub for sub in subclasses if _package(sub) not in considered]
        if names := sorted({_public_name(sub) for sub in missed if not any(base in missed for base in sub.__bases__)}):
            yield Misuse(
                f"unlike in `except`, `{cls.__name__}` here does not match its subclasses from other packages",
                f"list those that the task can raise next to it: {format_names(names, 'and')}",
                code="GR611",
            )


def _packages_used(function: Any) -> set[str]:
    """Return the packages of the modules, functions and classes that a task and its helpers have as globals."""
    packages, functions = set[str](), [inspect.unwrap(function)]
    for current in filter(inspect.isfunction, functions):
        for value in map(current.__globals__.get, global_names(current)):
            if inspect.isfunction(value) and value.__globals__ is current.__globals__ and value not in functions:
                functions.append(value)
            elif inspect.ismodule(value) or inspect.isfunction(value) or inspect.isclass(value):
                packages.update(map(_package, getattr(value, "__mro__", [value])))
    return packages - {"builtins", "graft"}


def _subclasses(cls: type[Any]) -> Iterator[type[Any]]:
    for subclass in type.__subclasses__(cls):
        yield subclass
        yield from _subclasses(subclass)


def _package(value: Any) -> str:
    module = value.__name__ if inspect.ismodule(value) else str(value.__module__)
    return module.partition(".")[0].removesuffix("_core")  # pydantic's errors are defined in `pydantic_core`


def _public_name(cls: type[Any]) -> str:
    is_exported = vars(sys.modules.get(_package(cls), sys)).get(cls.__name__) is cls
    return f"{_package(cls) if is_exported else cls.__module__}.{cls.__qualname__}"
