"""A warning about module globals that the caller has reassigned, since a worker imports the module afresh."""

from __future__ import annotations

import ast
import inspect
import sys
import warnings
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import lru_cache
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

from graft.targets.by_value.origins import is_importable, is_importable_module, names_in, project_file


def warn_of_reassigned_globals(tasks: Iterable[Any]) -> None:
    """Warn if a task reads a global whose value here is not the constant that its module assigns."""
    for task in tasks:
        for module, name in sorted(set(_imported_globals(task))):
            file, value = project_file(module), getattr(sys.modules.get(module), name, None)
            if file is None or callable(value):
                continue
            try:
                constant = _constants(Path(file).read_bytes())[name]
            except (KeyError, OSError, SyntaxError, ValueError):
                continue
            if type(value) is not type(constant) or value != constant:
                message = (
                    f"`{module}.{name}` has a different value in this process than in {file}. The task "
                    f"`{task.__name__}` runs in a worker, which imports that file: pass the value as an argument"
                )
                warnings.warn(message, RuntimeWarning, stacklevel=1)


def _imported_globals(task: Any) -> Iterator[tuple[str, str]]:
    """Yield (module, name) for the globals of the user's modules that a function and its helpers mention."""
    functions = [task] if isinstance(task, FunctionType) else []
    for wrapper in functions:
        if not isinstance(function := inspect.unwrap(wrapper), FunctionType):
            continue
        if is_importable_module(function.__module__) and project_file(function.__module__) is None:
            continue
        names, namespaces = names_in(function.__code__), [function.__globals__]
        for namespace in namespaces:
            for name in names & namespace.keys():
                value = namespace[name]
                if isinstance(value, ModuleType):
                    if project_file(value.__name__) and all(vars(value) is not seen for seen in namespaces):
                        namespaces.append(vars(value))
                elif isinstance(value, FunctionType):
                    functions += [value] if value not in functions else []
                elif namespace is not function.__globals__ or is_importable(wrapper):
                    yield namespace["__name__"], name


@lru_cache(maxsize=64)
def _constants(source: bytes) -> dict[str, Any]:
    """Return the globals that a module assigns exactly once, to a constant."""
    tree, constants = ast.parse(source), {}
    bindings = Counter(
        node.id if isinstance(node, ast.Name) else node.asname or node.name
        for node in ast.walk(tree)
        if isinstance(node, ast.alias) or (isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store))
    )
    for statement in tree.body:
        match statement:
            case ast.Assign([ast.Name(name)], ast.Constant(value)) | ast.AnnAssign(
                ast.Name(name), _, ast.Constant(value)
            ):
                if bindings[name] == 1 and not bindings["*"]:
                    constants[name] = value
    return constants
