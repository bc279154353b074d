"""Tracking of the file reads that a process's modules retain from imports and earlier steps.

A step that uses a constant or a memo reads nothing itself, yet its result depends on the files behind them. So accesses
on import belong to the module. Those of a step belong to every module whose variables changed meanwhile. A cached step
inherits the accesses of its modules, which are imported again first if any of those files has changed.

Letting every step inherit all accesses would be simpler, but then one edited file would invalidate every item of a map.

Observation starts with the first flow that may have a cached function. The modules that earlier steps imported then
count as outdated.
"""

from __future__ import annotations

import gc
import logging
import os
import sys
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from pathlib import Path, PurePath
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

import trio

from graft.usercode.by_value.files import is_by_value
from graft.usercode.loaded_modules import unload_modules
from graft.usercode.source_tracking import is_project_code, loaded_sources, modules_in
from graft.worker.cache.accesses import (
    Accesses,
    AccessOwner,
    Observer,
    has_native_module,
    has_tree_changed,
    install_hooks,
    is_project_module,
    modules,
    related_modules,
    running,
    state_of,
)
from graft.worker.cache.native_opens import imports_library, is_library

MAX_OBJECTS: Final = 20_000
MAX_ITEMS: Final = 1000  # a larger container counts only by its length
_OPAQUE: Final = (str, bytes, int, float, type(None), PurePath, logging.Logger, BuiltinFunctionType, CodeType)


def fingerprint(variables: dict[str, Any]) -> object:
    """Return a value that changes when any object that the variables reach is replaced, added or removed.

    Other modules and the classes of libraries are not followed. If there are too many objects, it always changes.
    """
    objects, seen = _values(variables), set[int]()
    lengths = []
    for value in objects:
        if len(objects) > MAX_OBJECTS:
            return object()
        if id(value) not in seen and not issubclass(type(value), _OPAQUE):
            seen.add(id(value))
            if type(value) in (dict, list, set, tuple, frozenset) and len(value) > MAX_ITEMS:
                lengths.append(len(value))
            else:
                objects += _parts(value)
    return hash((*map(id, objects), *lengths))


def _refers_to_native_library(function: object) -> bool:
    """Return whether a task that was sent by value can reach a library that opens files natively."""
    objects: list[Any] = [function]
    seen = set[int]()
    for value in objects:
        kind = type(value)
        if id(value) in seen or len(seen) > MAX_OBJECTS:
            continue
        seen.add(id(value))
        if issubclass(kind, ModuleType):
            module = object.__getattribute__(value, "__dict__").get("__name__")
        else:
            definition = value if issubclass(kind, (type, FunctionType, BuiltinFunctionType)) else kind
            module = getattr(definition, "__module__", None)
        if is_library(module) or (kind is FunctionType and imports_library(value.__code__)):
            return True
        if not issubclass(kind, _OPAQUE):
            objects += _parts(value)
    return False


def _parts(value: Any) -> Iterable[Any]:
    """Return the objects that `value` holds, without running any of the user's code."""
    kind = type(value)
    if issubclass(kind, ModuleType):
        variables = object.__getattribute__(value, "__dict__")  # an attribute would load a lazy module
        return _values(variables) if _is_detached(variables) else ()
    if kind is FunctionType:
        own = _values(value.__globals__) if _is_detached(value.__globals__) else ()
        return [value.__closure__, value.__defaults__, value.__kwdefaults__, *vars(value).values(), *own]
    if issubclass(kind, type):
        file = getattr(sys.modules.get(value.__module__), "__file__", None)
        is_own = value.__module__ == "__main__" or (file and is_project_code(file) and not _is_stateless(value))
        return _values(dict(vars(value))) if is_own else ()
    if _is_stateless(kind):  # such as a task
        attributes = getattr(value, "__dict__", {})
        return [attributes.get("__graft_function__"), attributes.get("__wrapped__")]
    return gc.get_referents(value)


def _values(variables: dict[str, Any]) -> list[Any]:
    return [value for name, value in list(variables.items()) if not str(name).startswith(("__", "_abc_"))]


def _is_detached(variables: dict[str, Any]) -> bool:
    """Return whether these are the globals of a task that was sent by value, or of a module that was loaded by hand."""
    module = sys.modules.get(str(variables.get("__name__")))
    return getattr(module, "__dict__", None) is not variables


def _is_stateless(cls: type) -> bool:
    return str(cls.__module__).partition(".")[0] in ("graft", "graft_dsl", "typing")


if TYPE_CHECKING:
    from graft.usercode.functions import PythonFunction
    from graft.worker.assignment import Assignment
    from graft.worker.python.current_step import PythonStep

MAX_UNEXAMINED: Final = 100_000  # accesses

_tasks: Final[WeakKeyDictionary[Any, AccessOwner]] = WeakKeyDictionary()  # those sent by value
_unexamined: Final[Accesses] = {}  # of the steps that finished since the modules were last examined
_lock: Final = threading.Lock()
_bundle = ""  # the latest
_preloaded: frozenset[str] = frozenset()  # the names of the modules that predate all steps
_is_observing = False


def start_observing(step: PythonStep, assignment: Assignment) -> None:
    """Observe a step until `step.stop_observing`. Call this before its module is imported."""
    global _bundle, _is_observing, _preloaded
    _preloaded = _preloaded or frozenset(sys.modules)
    file_watch = getattr(step.attempt, "file_watch", None)
    needs_journal = assignment.node.cache is not None or file_watch is not None
    if not _is_observing and (assignment.flow_caches_functions or needs_journal):
        _is_observing = True
        install_hooks()
        _mark_unobserved_modules()
    if (bundle := os.fsdecode(assignment.workspace.bundle)) != _bundle:
        if _bundle:
            _forget(f"{_bundle}/")
        _bundle = bundle
    directory = "/"
    with suppress(OSError):
        directory = bundle or os.getcwd()
    journal = ""
    if needs_journal:
        import tempfile

        journal = f"{tempfile.gettempdir()}/graft-files-{os.urandom(16).hex()}"
    observer = running[step] = Observer(project_roots(assignment.base, directory, bool(bundle)), journal, os.getpid())
    observer.before_access = _take_first_fingerprints
    observer.watch = None if file_watch is None else file_watch.note_access
    step.stop_observing = partial(_stop_observing, step)


def _mark_unobserved_modules() -> None:
    """Give each module that a step has imported a state that no source file has, so that it is imported again."""
    for name, file in modules_in("").items():
        if name not in _preloaded and is_project_module(file):
            base = max((f"{base}/" for base in loaded_sources if file.startswith(f"{base}/")), key=len, default="/")
            modules[file] = AccessOwner(base, None, {("read", file): ()})


def watch_variables(step: PythonStep, function: PythonFunction) -> None:
    """Watch the variables of newly imported modules, and those of a task that was sent by value."""
    running[step].stop_recording(is_import=True)
    if _unexamined and any(owner.variables is None for owner in list(modules.values())):
        _examine()  # so that the new modules do not inherit what earlier steps read
    _find_variables()
    if is_by_value(function.target):
        with suppress(TypeError):  # it cannot be referenced weakly
            if function.function not in _tasks:
                is_native = _refers_to_native_library(function.function)
                _tasks[function.function] = AccessOwner(running[step].roots[0], None, {}, is_native=is_native)


def may_open_natively(step: PythonStep, function: PythonFunction) -> bool:
    """Return whether a step's project code imports a library that opens files natively."""
    with suppress(TypeError, KeyError):
        if _tasks[function.function].is_native:
            return True
    return has_native_module(running[step].roots[0])


async def record_native_opens(step: PythonStep, function: PythonFunction) -> None:
    """Record the native opens of a step whose function is about to be called, if it may make any."""
    if _is_observing and may_open_natively(step, function):
        await trio.to_thread.run_sync(_take_first_fingerprints)
        await trio.to_thread.run_sync(running[step].start_recording)


def _stop_observing(step: PythonStep) -> None:
    step.stop_observing = lambda: None  # break the reference cycle
    if (observer := running.get(step)) is not None:
        observer.stop_recording()
        if observer.journal:
            observer.read_journal()
        if observer.accesses:
            with _lock:
                _merge(_unexamined, observer.accesses)
        del running[step]
        if len(_unexamined) > MAX_UNEXAMINED:
            _examine()


@lru_cache(maxsize=256)
def project_roots(base: Path, directory: str, is_bundled: bool) -> tuple[str, ...]:
    """Return the flow's directory, the working directory, and the repository or Python project around the former."""
    real = base.resolve()
    projects = (top for top in (real, *real.parents) if (top / ".git").exists() or (top / "pyproject.toml").exists())
    others = {os.path.abspath(base), directory, *([] if is_bundled else [str(next(projects, real))])} - {"/"}
    return tuple(os.path.join(root, "") for root in (str(real), *sorted(others)))


def _find_variables() -> None:
    if new := {file: owner for file, owner in list(modules.items()) if owner.variables is None}:
        loaded = (getattr(module, "__dict__", {}) for module in list(sys.modules.values()))
        by_file = {str(variables.get("__file__")): variables for variables in loaded}
        for file, owner in new.items():
            owner.variables = by_file.get(file, {})


def _owners() -> Iterator[tuple[AccessOwner, dict[str, Any]]]:
    """Yield each holder with its variables."""
    _find_variables()
    yield from ((owner, owner.variables or {}) for owner in list(modules.values()))
    for reference in _tasks.keyrefs():
        if (function := reference()) is not None and (owner := _tasks.get(function)) is not None:
            yield owner, {"function": function}


def _take_first_fingerprints() -> None:
    for owner, variables in _owners():
        if owner.fingerprint is None:
            owner.fingerprint = fingerprint(variables)


def _examine() -> None:
    """Give the recent accesses to the holders that have changed. Running steps may store what they read later."""
    with _lock:
        observers = list(running.values())
        if not (_unexamined or any(observer.accesses for observer in observers)):
            return
        for owner, variables in _owners():
            if owner.fingerprint is not None and owner.fingerprint != (now := fingerprint(variables)):
                owner.fingerprint = now
                for accesses in (_unexamined, *(observer.accesses for observer in observers)):
                    _merge(owner.accesses, accesses)
        _unexamined.clear()


def _merge(target: Accesses, accesses: Accesses) -> None:
    """Add the inputs among `accesses`. The earliest state of each is kept, so that a change since then shows."""
    for (kind, path), state in accesses.copy().items():
        if kind in ("read", "list", "probe", "link", "tree", "use", "database", "spawn"):
            target.setdefault((kind, path), state)


def _is_outdated(owner: AccessOwner) -> bool:
    for (kind, path), state in owner.accesses.copy().items():
        if kind in ("read", "list", "link", "database") and state_of(kind, path) != state:
            return True
        if kind == "tree" and has_tree_changed(path, state):
            return True
        if kind == "probe" and (state_of(kind, path) is None) != (state is None):
            return True
    return False


def unload_if_outdated(step: PythonStep) -> bool:
    """Unload the flow's modules if they may reflect files that have changed, or were not observed. Return if so."""
    _examine()
    base = running[step].roots[0]
    related = related_modules(base)
    outdated = [file for file, owner in related.items() if _is_outdated(owner)]
    if not (
        outdated or _has_unobserved_modules(base[:-1]) or any(_is_outdated(task) for task in list(_tasks.values()))
    ):
        return False
    is_local = all(file.startswith(base) for file in outdated)
    files = [file for file in related if file.startswith(base) or not is_local]
    unload_modules(base[:-1], files)
    for file in files:
        del modules[file]
    return True


def _has_unobserved_modules(directory: str) -> bool:
    """Return whether a module ran outside any step. One that is being compiled, or failed to compile, has not run."""
    if all(file in modules or not file.endswith(".py") for file in list(loaded_sources.get(directory, ()))):
        return False
    for name, file in modules_in(directory).items():
        spec = getattr(sys.modules.get(name), "__dict__", {}).get("__spec__")
        if file.endswith(".py") and not getattr(spec, "_initializing", False) and file not in modules:
            return True
    return False


def forget_modules(step: PythonStep) -> None:
    """Forget the modules in a step's flow directory, after they were unloaded."""
    _forget(base := running[step].roots[0])
    _tasks.clear()
    for other, observer in list(running.items()):
        observer.is_outdated |= other is not step and observer.roots[0] == base


def _forget(directory: str) -> None:
    for file in list(modules):
        if file.startswith(directory):
            del modules[file]


def inherited_accesses(step: PythonStep, function: PythonFunction, known: Sequence[Path]) -> Accesses:
    """Return the accesses of a step's modules: the `known` ones, and any whose users cannot be told. It blocks."""
    _examine()
    base, files = running[step].roots[0], set(map(os.path.realpath, known))
    accesses: Accesses = {}
    for file, owner in related_modules(base).items():
        if owner.is_hidden is None:
            owner.is_hidden = _is_hidden(file, owner)
        if owner.is_hidden or os.path.realpath(file) in files:
            _merge(accesses, owner.accesses)
    with suppress(TypeError, KeyError):
        _merge(accesses, _tasks[function.function].accesses)
    return accesses


def _is_hidden(file: str, owner: AccessOwner) -> bool:
    """Return whether reading the source misses the import of a module. Only its first import is observable."""
    from graft.worker.cache.imported_modules import import_roots, module_files, with_imports

    roots = import_roots([Path(owner.base)])
    if owner.importer is None:
        source_files = list(module_files(str((owner.variables or {}).get("__name__", "")), roots))
    else:
        source_files = with_imports([Path(owner.importer)], roots) if owner.importer in modules else []
    return os.path.realpath(file) not in map(os.path.realpath, source_files)
