"""Detection of the monkeypatches that a simulation in a subprocess would ignore.

A test whose fake is ignored tests something else than its author intends, and usually passes, so it is refused. Copying
the patches would not do: the calls that a fake records would stay in the subprocess.

The test process lists its patches, and the subprocess refuses those in the modules that it has imported too. There are
two sources. `unittest.mock` and pytest's `monkeypatch` record what they have to undo. A plain assignment leaves no
record, but shows if a function or class of the project differs between the two processes.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from inspect import getattr_static
from pathlib import Path
from traceback import walk_stack
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final

from attrs import define

from graft.errors import UsageError
from graft.formatting import join_names
from graft.usercode.source_tracking import module_index

# pytest patches itself, and a simulation has its own streams, temporary directory and clocks.
IRRELEVANT_PACKAGES: Final = frozenset({"_pytest", "pytest", "pdb", "graft", "graft_dsl", "sys", "tempfile", "time"})
PATCHERS: Final = (
    ("pytest", "MonkeyPatch"),
    ("unittest.mock", "_patch"),
    ("unittest.mock", "_patch_dict"),
)
HINT: Final = (
    "the simulation runs in a separate, confined process, so it would call the real code\n"
    '  install fakes in the function that the flow names in `[sim] setup = "MODULE:FUNCTION"`, '
    "and remove the patch from this test"
)


class IgnoredPatch(UsageError):
    """The test has patched a module that the subprocess imports anew."""


@define
class Monkeypatches:
    """The patches of a test process. Modules are identified by their files, as pytest may give them other names.

    Attributes:
        recorded: The patched names, by module.
        definitions: The name under which each callable variable of the project was defined, by module and variable.
    """

    recorded: Mapping[str, set[str]]
    definitions: Mapping[str, Mapping[str, str]]
    _checked_modules: int = 0

    @classmethod
    def find(cls) -> Monkeypatches:
        """Return the patches that are active in this process."""
        return cls(_recorded_names(), {_location(module): _definitions(module) for module in _project_modules()})

    def refuse_ignored(self, files: Sequence[Path] = ()) -> None:
        """Raise `IgnoredPatch` if the test process has patched one of `files`, or a module that this process has."""
        if (count := len(sys.modules) + len(files)) == self._checked_modules:
            return
        imported = {*sys.modules, *map(_location, _modules()), *map(str, files)}
        ignored = {name for location in imported for name in self.recorded.get(location, ())}
        if ignored:  # A module that starts a patch when it is imported has done so here too.
            ignored.difference_update(*_recorded_names().values())
        for module in _project_modules():
            theirs = self.definitions.get(_location(module), {})
            # A variable that has another name here may hold a fake from `[sim] setup`.
            originals = [variable for variable, name in _definitions(module).items() if name == variable]
            ignored.update(f"{module.__name__}.{name}" for name in originals if theirs.get(name, name) != name)
        if ignored:
            names = join_names(sorted(ignored))
            raise IgnoredPatch(f"the simulation cannot see the test's patch of {names}", hint=HINT)
        self._checked_modules = count


def _recorded_names() -> dict[str, set[str]]:
    """Return the patched names by the location of their module, or by its name if a whole module was replaced."""
    recorded: dict[str, set[str]] = {}
    for target, key, is_item in _recorded_patches():
        if target is sys.modules:
            recorded.setdefault(key, set()).add(key)
        elif target is not os.environ:  # The subprocess inherits the environment.
            for module, name in _owners(target):
                recorded.setdefault(_location(module), set()).add(f"{name}[{key!r}]" if is_item else f"{name}.{key}")
    return recorded


def _recorded_patches() -> Iterator[tuple[object, Any, bool]]:
    """Yield each patched object, the attribute or key, and whether it is a key. No library has an API for this."""
    classes = [vars(sys.modules[module]).get(name) for module, name in PATCHERS if module in sys.modules]
    classes = [patcher for patcher in classes if patcher is not None]
    # Each instance refers to its class, so this finds every patcher, however it was created.
    for patcher in gc.get_referrers(*classes):
        if type(patcher) not in classes:
            continue
        state = vars(patcher)
        yield from ((target, name, False) for target, name, _ in state.get("_setattr", ()))
        yield from ((target, key, True) for target, key, _ in state.get("_setitem", ()))
        if "temp_original" in state:
            yield state["target"], state["attribute"], False
        if (original := state.get("_original")) is not None:  # `patch.dict` keeps this copy after it has ended.
            target = state["in_dict"]
            patched = state["values"]
            keys = {*patched, *(original if state["clear"] else ())}
            changed = {key for key in keys if target.get(key) is not original.get(key)}
            reassigned = {key for key in changed if target.get(key) is not patched.get(key)}
            # A value that is neither the original nor the patch's may have been set after the patch ended.
            if reassigned and target is not os.environ and not _is_active(patcher):
                changed -= reassigned
            yield from ((target, key, True) for key in changed)


def _is_active(patcher: Any) -> bool:
    """Return whether `stop()`, a decorator or a `with` statement has yet to end a `patch.dict`, which has no flag."""
    mock = vars(sys.modules["unittest.mock"])
    if patcher in mock["_patch"]._active_patches:
        return True
    if any(frame.f_globals is mock and frame.f_locals.get("self") is patcher for frame, _ in walk_stack(None)):
        return True
    return any(type(holder) is MethodType and holder.__name__ == "__exit__" for holder in gc.get_referrers(patcher))


def _owners(target: Any) -> list[tuple[ModuleType, str]]:
    """Return the modules through which code can reach a patched object, each with the object's name."""
    if issubclass(type(target), ModuleType):
        return [(target, target.__name__)] if _is_relevant(target) else []
    if issubclass(type(target), type):
        module = sys.modules.get(target.__module__)
        if module is None or not _is_relevant(module):
            return []
        return [(module, f"{target.__module__}.{target.__qualname__}")]
    holders = [
        (module, f"{module.__name__}.{name}")
        for module in _modules()
        for name, value in _variables(module).items()
        if value is target
    ]
    if holders or type(target).__module__.partition(".")[0] in sys.stdlib_module_names:
        return holders
    return _owners(type(target))


def _definitions(module: ModuleType) -> dict[str, str]:
    """Return the name under which each callable variable was defined, which is empty for one such as a mock."""
    definitions = {}
    for variable, value in _variables(module).items():
        if issubclass(type(value), (FunctionType, type)):
            definitions[variable] = value.__name__
        elif callable(value):  # A decorator's object, such as a task, has copied the name.
            name = getattr_static(value, "__name__", "")
            definitions[variable] = name if isinstance(name, str) else ""
    return definitions


def _modules() -> list[ModuleType]:
    modules = list(sys.modules.values())
    return [module for module in modules if issubclass(type(module), ModuleType) and _is_relevant(module)]


def _project_modules() -> list[ModuleType]:
    modules = [module for module in module_index.candidates().values() if issubclass(type(module), ModuleType)]
    return [module for module in modules if _is_relevant(module) and os.path.isabs(_location(module))]


def _is_relevant(module: ModuleType) -> bool:
    return str(_variables(module).get("__name__", "sys")).partition(".")[0] not in IRRELEVANT_PACKAGES


def _location(module: ModuleType) -> str:
    variables = _variables(module)
    return str(variables.get("__file__") or variables.get("__name__"))


def _variables(module: ModuleType) -> dict[str, Any]:
    """Return a module's variables. Reading an attribute of a lazy module would load it."""
    return dict(object.__getattribute__(module, "__dict__"))
