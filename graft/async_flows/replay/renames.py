"""The other names under which earlier code may have recorded the same call.

A call's digest covers the names of its arguments and of a message's class. Released histories fix that, so a replay
tries the other spellings instead.
"""

from __future__ import annotations

import operator
import sys
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache, reduce
from itertools import product
from types import ModuleType, UnionType
from typing import Any, Union, get_args, get_origin

from graft.async_flows.signatures import positional_names
from graft.async_flows.specs import UNDO_PREFIX, StepSpec, fingerprint
from graft.values.classes import ALIAS_HINT
from graft_dsl.python.steps import Task


def argument_names(specs: Iterable[StepSpec]) -> dict[str, str]:
    """Return the parameter that each position stands for, where all the steps agree on it.

    The positional arguments of a decorated function are stored by number, and those of a plain one by name.
    """
    names: dict[str, set[str]] = {}
    for spec in specs:
        functions: dict[str, Any] = {}
        if isinstance(spec.target, Task):
            functions[""] = spec.target.function
        if spec.undo is not None and callable(spec.undo.function):
            functions[UNDO_PREFIX] = getattr(spec.undo.function, "function", spec.undo.function)
        for prefix, function in functions.items():
            for index, name in enumerate(positional_names(function)):
                names.setdefault(f"{prefix}{index}", set()).add(prefix + name)
    return {position: found.pop() for position, found in names.items() if len(found) == 1}


def by_name[T](arguments: Mapping[str, T], names: Mapping[str, str]) -> dict[str, T]:
    """Apply `argument_names`, unless two arguments collide because a decorator shifts their positions."""
    named = {names.get(key, key): value for key, value in arguments.items()}
    return named if len(named) == len(arguments) else dict(arguments)


def aliased_annotations(annotation: Any) -> Iterator[Any]:
    """Yield annotations in which classes are replaced by empty ones that have the names of their aliases."""
    if get_origin(annotation) in (Union, UnionType):
        for members in product(*map(aliased_annotations, get_args(annotation))):
            yield reduce(operator.or_, members)
        return
    yield annotation
    if isinstance(annotation, type) and annotation.__module__ != "builtins":
        yield from _aliases(annotation, len(sys.modules))


def describe_type(spec: StepSpec) -> str:
    """Name the type of a message, which may be all that differs from a recorded wait. Return "" if it has none."""
    if not spec.has_python_type:
        return ""
    return f"its type is now `{fingerprint(spec.options['returns'], names_modules=False)}`; {ALIAS_HINT}"


@lru_cache(maxsize=256)
def _aliases(cls: type, module_count: int) -> list[type]:
    """Search all loaded modules, since a digest does not tell where the class was. An import invalidates the cache."""
    names = set()
    for module in list(sys.modules.values()):
        # Reading an attribute of a lazy module would import it.
        if type(module) is ModuleType:
            names |= {name for name, value in vars(module).copy().items() if value is cls}
    return [type(name, (), {}) for name in sorted(names - {cls.__qualname__})]
