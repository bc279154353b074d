"""Loading of tasks that travel by value. Stored pickles refer to the `restore_*` functions by name."""

from __future__ import annotations

import functools
import io
import linecache
import os
import pickle
import sys
from itertools import count
from pathlib import Path
from types import CodeType
from typing import Any, Final
from weakref import WeakKeyDictionary

from graft.stored_names import keep_released_names
from graft.usercode.by_value.files import read_pickle, task_file
from graft.values.classes import sent_with
from graft.values.registry import registered

sent_as: Final[WeakKeyDictionary[Any, str]] = WeakKeyDictionary()
"""The targets of the functions that arrived with an async flow, and that it may call as tasks."""


class Unloadable(Exception):
    """A task's file cannot be used. `args` holds a message and a hint."""


def load_task(target: str, base: Path) -> tuple[Any, list[type]]:
    """Unpickle a task and its classes. Raises Unloadable, and any exception from the modules that it imports."""
    name = target.partition(":")[2]
    try:
        header, data = read_pickle(target, base)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", "the file is damaged")
        hint = "run the flow again from the script or notebook that defines it"
        raise Unloadable(f"cannot read the task `{name}` from {task_file(target, base)}: {reason}", hint) from None
    if header.python != (here := sys.implementation.cache_tag):
        hint = "use the same Python version on both sides, or move the task to a module"
        raise Unloadable(f"the task `{name}` was sent from {header.python}, but {sys.executable} is {here}", hint)
    sys.path += [path for root in header.roots if (path := os.path.normpath(base.resolve() / root)) not in sys.path]
    unpickler = pickle.Unpickler(io.BytesIO(data))
    task = unpickler.load()
    while not isinstance(last := unpickler.load(), dict):
        pass
    registered.update(last["codecs"])
    sent_with.update(dict.fromkeys(last["classes"], target))
    callables = last.get("callables", {})
    if callables and name not in callables:
        raise Unloadable(f"the flow no longer uses `{name}`, which the run has called", "keep it until that call ends")
    prefix = target.partition(":")[0]
    sent_as.update({getattr(value, "function", value): f"{prefix}:{key}" for key, value in callables.items()})
    return callables.get(name, task), last["classes"]


def restore_lazy_import(path: list[str]) -> Any:
    """Return the placeholder of a lazy import, which only the statement can create."""
    *package, name = path
    namespace: dict[str, Any] = {}
    exec(f"lazy from {'.'.join(package)} import {name}" if package else f"lazy import {name}", namespace)
    return namespace[name]


def restore_decorated(cls: Any, function: Any, options: dict[str, Any]) -> Any:
    """Rebuild a task or a flow with its options, which an async flow reads as it runs."""
    return cls.with_options(function, options)


def restore_code(code: CodeType, label: str, source: str) -> CodeType:
    """Attach source text to code, for tracebacks and `inspect`. Each version of a file gets a distinct name."""
    lines = [f"{line}\n" for line in source.split("\n")]
    for version in count(1):
        name = label if version == 1 else f"{label} (version {version})"
        entry = len(source), None, lines, name  # without a timestamp, it is never compared with a file
        if linecache.cache.setdefault(name, entry) == entry:
            break
    return _renamed(code, name)


def _renamed(code: CodeType, name: str) -> CodeType:
    constants = tuple(_renamed(value, name) if isinstance(value, CodeType) else value for value in code.co_consts)
    return code.replace(co_filename=name, co_consts=constants)


def restore_lru_cache(function: Any, parameters: dict[str, Any]) -> Any:
    return functools.lru_cache(**parameters)(function)


keep_released_names(__name__)
