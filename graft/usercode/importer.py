"""Import of `package.module:function` targets from a flow's directory.

The directory goes on `sys.path` after the standard library, so a `queue.py` next to a flow cannot shadow it.
`_Dependencies` protects Graft's dependencies in the same way. A target in such a file is rejected.

Flows in different directories may use the same module names, so conflicting modules are evicted from `sys.modules`
before an import. Functions resolved earlier keep their globals and continue to work, although an `import` inside one
may find another flow's module.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import importlib.machinery
import importlib.util
import os
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from graft.errors import UsageError
from graft.usercode.by_value.files import is_by_value
from graft.usercode.registry import registered_nodes
from graft.usercode.source_tracking import is_project_code, loaded_sources, track_directory, track_loaded_modules
from graft.utilities.suggestions import did_you_mean
from graft.values.classes import unload_module

DISTRIBUTION = "graft-flow"


class TargetProblem(LookupError):
    """A target cannot be loaded. `type` is the error type with which the step fails."""

    def __init__(self, message: str, *, type: str, hint: str = "") -> None:
        super().__init__(f"{message}\n{hint}" if hint else message)
        self.message = message
        self.type = type
        self.hint = hint


def split_target(target: str) -> tuple[str, str]:
    """Split a target or registered node type into its module and attribute. Raises TargetProblem."""
    if target.replace("-", "_").isidentifier():
        return split_target(_registered_target(target))
    module, colon, name = target.partition(":")
    names = [*module.split("."), *name.split(".")]
    if not colon or not all(part.isidentifier() for part in names):
        raise TargetProblem(f"`{target}` is not of the form package.module:function", type="python.ValueError")
    return module, name


def _registered_target(name: str) -> str:
    known = registered_nodes()
    if name in known:
        return known[name].target
    hint = did_you_mean(name, known) or "use `module:name` for a function or class next to the flow"
    raise TargetProblem(f"no package registers a node type `{name}`", type="python.ValueError", hint=hint)


def import_or_refuse(target: str, base: Path) -> Any:
    """Like `import_target`, but raises UsageError."""
    try:
        return import_target(target, base)
    except TargetProblem as problem:
        raise UsageError(problem.message, hint=problem.hint or None) from None
    except Exception as error:
        raise UsageError(f"`{target}` cannot be imported: {type(error).__name__}: {error}") from error


def import_target(target: str, base: Path) -> Any:
    """Import the object that `target` names, searching the directory `base`.

    Raises TargetProblem if the module or attribute is missing. Exceptions from the module itself propagate.
    """
    if is_by_value(target):
        return load_by_value(target, base)[0]
    module_name, name = split_target(target)
    module = import_module(target, module_name, base)
    attribute: Any = module
    for part in name.split("."):
        try:
            attribute = getattr(attribute, part)
        except AttributeError:
            raise _no_such_name(target, module_name, part, attribute) from None
    return attribute


def load_by_value(target: str, base: Path) -> tuple[Any, list[type]]:
    """Return a by-value task and its copies of the caller's classes. Raises like `import_target`."""
    from graft.usercode.by_value.loading import Unloadable, load_task

    _enter_directory(base)
    try:
        return load_task(target, base)
    except Unloadable as error:
        raise TargetProblem(error.args[0], type="python.ImportError", hint=error.args[1]) from None


def source_of(target: str, base: Path) -> Path | None:
    """Return the source file of a target's module without importing it, or None if there is none."""
    path, spec = [str(base), *sys.path], None
    try:
        module, _ = split_target(target)
    except TargetProblem:
        return None
    for name in module.split("."):
        spec = (_namespace_package(name, str(base)) if spec is None else None) or _find(name, path)
        if spec is None:
            return None
        path = list(spec.submodule_search_locations or ())
    return Path(spec.origin) if spec is not None and spec.has_location and spec.origin is not None else None


def import_module(target: str, name: str, base: Path) -> Any:
    """Import the module `name` for `target`. Raises like `import_target`."""
    directory = _enter_directory(base)
    _check_not_shadowed(target, name.partition(".")[0], directory)
    try:
        module = importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{name}.".startswith(f"{error.name}."):
            raise  # the module exists, but one of its imports does not
        raise TargetProblem(
            f"no module named `{error.name}` (required by `{target}`)",
            type="python.ModuleNotFoundError",
            hint=f"searched {directory} and the environment of {sys.executable}",
        ) from None
    track_loaded_modules(directory)
    return module


def _enter_directory(base: Path) -> str:
    """Make imports find the modules in `base`, and return its real path."""
    directory = str(base.resolve())
    # Move `directory` ahead of other flows' directories on `sys.path`.
    if directory in sys.path:
        sys.path.remove(directory)
    sys.path.insert(index_after_stdlib(), directory)
    importlib.invalidate_caches()
    track_directory(directory)
    if directory not in _dependencies.guarded:
        _dependencies.guard(directory)
    _evict_conflicts(directory)
    return directory


def prefer_directories(directories: list[str]) -> None:
    """Give only the standard library and flow directories precedence over `directories`, and not PYTHONPATH."""
    standard = list(filter(_is_standard_library, sys.path))
    sys.path[:] = dict.fromkeys([*standard, *directories, *sys.path])
    for directory in directories:
        _evict_conflicts(directory)


def _evict_conflicts(directory: str) -> None:
    for entry in _top_names(_files(directory)) & sys.modules.keys():
        _evict_conflicting(entry, directory)


def index_after_stdlib() -> int:
    """Return the first index in `sys.path` after the standard library."""
    return max((index + 1 for index, entry in enumerate(sys.path) if _is_standard_library(entry)), default=0)


def _is_standard_library(directory: str) -> bool:
    """Recognize a standard library directory without `sysconfig`, which takes 3 ms to import."""
    return directory == os.path.dirname(os.__file__) or os.path.basename(directory) == "lib-dynload"


class _Dependencies:
    """An import finder that prevents a flow's files from shadowing Graft's dependencies."""

    def __init__(self) -> None:
        self.guarded: dict[str, set[str]] = {}  # conflicting names by flow directory

    def guard(self, directory: str) -> None:
        self._prune()
        names = _top_names(_files(directory))
        elsewhere = [entry for entry in sys.path if entry not in self.guarded and os.path.realpath(entry) != directory]
        names = {entry for entry in names - sys.stdlib_module_names if _find(entry, elsewhere) is not None}
        self.guarded[directory] = names & dependencies() if names else set()
        if self not in sys.meta_path:
            sys.meta_path.insert(0, self)

    def _prune(self) -> None:
        """Drop directories that no longer exist. A bundle's directory is removed with its last run."""
        for directory in [entry for entry in self.guarded if not os.path.isdir(entry)]:
            del self.guarded[directory]
            loaded_sources.pop(directory, None)
            if directory in sys.path:
                sys.path.remove(directory)

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> importlib.machinery.ModuleSpec | None:
        if path is None and any(name in names for names in self.guarded.values()):
            return _find(name, [entry for entry in sys.path if entry not in self.guarded])
        if path is None and len(self.guarded) > 1 and (current := next(filter(is_flow_directory, sys.path), None)):
            return _namespace_package(name, current)
        return None


_dependencies = _Dependencies()


def is_flow_directory(directory: str) -> bool:
    """Return whether a `sys.path` entry was added for a flow."""
    return directory in _dependencies.guarded


@functools.cache
def dependencies() -> frozenset[str]:
    """Return the top-level module names of Graft and its transitive dependencies."""
    from importlib import metadata  # slow to import, and rarely needed

    modules = {"graft", "graft_dsl"}
    visited: set[str] = set()
    pending = [DISTRIBUTION]
    while pending:
        name = pending.pop()
        if name not in visited:
            visited.add(name)
            with contextlib.suppress(metadata.PackageNotFoundError):
                distribution = metadata.distribution(name)
                files = distribution.read_text("top_level.txt") or distribution.read_text("RECORD") or ""
                modules |= _top_names(re.split("[/,]", entry, maxsplit=1)[0] for entry in files.splitlines())
                pending += [
                    re.split(r"[^\w.-]", entry, maxsplit=1)[0].lower()
                    for entry in distribution.requires or ()
                    if name == DISTRIBUTION or "extra ==" not in entry
                ]
    return frozenset(modules)


def _files(directory: str) -> list[str]:
    """List the entries of `directory` that may be modules."""
    try:
        return [entry for entry in os.listdir(directory) if entry.isidentifier() or ".py" in entry]
    except OSError:
        return []


def _top_names(files: Iterable[str]) -> set[str]:
    """Return the module names that correspond to file and directory names."""
    return {name for entry in files if (name := entry.partition(".")[0]).isidentifier()} - {"__pycache__"}


def _find(name: str, path: list[str]) -> importlib.machinery.ModuleSpec | None:
    return importlib.machinery.PathFinder.find_spec(name, path)


def _namespace_package(name: str, directory: str) -> importlib.machinery.ModuleSpec | None:
    """Find a namespace package in `directory`. Python would prefer another flow's module of the same name."""
    if not os.path.isdir(package := os.path.join(directory, name)):
        return None
    spec = _find(name, [directory, *(entry for entry in sys.path if not is_flow_directory(entry))])
    return spec if spec is not None and spec.origin is None and any(Path(package).rglob("*.py")) else None


def _check_not_shadowed(target: str, top: str, directory: str) -> None:
    """Raise TargetProblem if the target's file is shadowed by the standard library or a dependency."""
    is_stdlib = top in sys.stdlib_module_names
    if not is_stdlib and top not in _dependencies.guarded[directory]:
        return
    spec = _find(top, [directory])
    if spec is not None and spec.origin is not None:
        owner = "the standard library" if is_stdlib else "a dependency of Graft"
        raise TargetProblem(
            f"cannot import `{target}`: {spec.origin} has the same name as a module in {owner}",
            type="python.ImportError",
            hint="rename the file",
        )


def _evict_conflicting(top: str, directory: str) -> None:
    """Unload the module `top` if `directory` has a different module of that name."""
    loaded = sys.modules.get(top)
    if loaded is None or top in sys.builtin_module_names:
        return
    spec = _find(top, [directory])
    if spec is None or (spec.origin is None and _namespace_package(top, directory) is None):
        return
    if spec.origin is not None and spec.origin == getattr(loaded.__spec__, "origin", None):
        return
    modules = {name: module for name, module in list(sys.modules.items()) if name.partition(".")[0] == top}
    if file := getattr(loaded, "__file__", None):
        conflicts = is_project_code(file)  # for the standard library and installed packages, Python's order decides
    else:
        others = tuple(f"{other}/{top}/" for other in _dependencies.guarded if other != directory)
        conflicts = any(str(getattr(module, "__file__", "")).startswith(others) for module in modules.values())
    for name in modules if conflicts else ():
        unload_module(name)


def _no_such_name(target: str, module: str, name: str, owner: Any) -> TargetProblem:
    public = [entry for entry in vars(owner) if not entry.startswith("_")] if hasattr(owner, "__dict__") else []
    return TargetProblem(
        f"module `{module}` has no attribute `{name}` (required by `{target}`)",
        type="python.AttributeError",
        hint=did_you_mean(name, public),
    )
