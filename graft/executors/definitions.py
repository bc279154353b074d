"""Resolution of an executor's name to validated settings.

A local command looks in the project's files, then in the member's settings, and finally accepts a type with its
defaults or a Dask address. A remote client gets only the member's settings: it controls the plan and the bundle, so
nothing in them may decide what the member connects to.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final

import attrs
from attrs import evolve, field, frozen

from graft.config.conversion import Violation, structure
from graft.config.executors import DASK_ADDRESS, ExecutorSettings, project_files
from graft.config.loader import locate, merge
from graft.config.problems import config_error
from graft.config.settings import Settings
from graft.config.sources import Keys, Origin, read_file
from graft.errors import InvalidConfig
from graft.executors.context import ExecutorContext
from graft.executors.interface import Executor
from graft.executors.registry import BUILT_IN, CHEAPEST, is_built_in, load_type, type_names
from graft.plan import Plan
from graft.plan.placement import EXECUTOR_NAME, LOCAL_EXECUTORS, external_executors, misspelled_local
from graft.utilities.suggestions import did_you_mean

_COMMON_KEYS: Final = tuple(attrs.fields_dict(ExecutorSettings))


@frozen
class ExecutorDefinition:
    """A named executor. Equal definitions can share a connection.

    Attributes:
        common: The settings that all types share. A `store` directory is absolute.
        settings: An instance of the type's `Settings`. For `cheapest`, the definitions that it chooses from.
        file: The project file that defines it, if any.
    """

    name: str
    common: ExecutorSettings
    settings: Any = field(hash=False, repr=False)
    file: Path | None = None

    def context(
        self, state_directory: Path, stop_grace_seconds: float = 5.0, environ: Mapping[str, str] = os.environ
    ) -> ExecutorContext:
        base = self.file.parent if self.file else Path()
        return ExecutorContext(self.name, state_directory, self.common.store, stop_grace_seconds, base, environ)

    def open(self, context: ExecutorContext) -> AbstractAsyncContextManager[Executor]:
        return load_type(self.common.type).open_executor(self.settings, context)

    def check(self, environ: Mapping[str, str] = os.environ) -> None:
        """Raise InvalidConfig if this machine lacks something that the executor needs."""
        if check := getattr(load_type(self.common.type), "check", None):
            check(self.settings, self.context(Path(os.devnull), environ=environ))


def find_executor(
    name: str, *, project: Path | None, member: Mapping[str, Any] | None = None, environ: Mapping[str, str] = os.environ
) -> ExecutorDefinition:
    """Resolve the `executor` of a node. Blocks while it reads files and imports the type.

    Args:
        name: A name, or `dask://HOST:PORT`.
        project: The directory of the run's root flow, or None if no local command started the run.
        member: The `executors` of the member's settings.
        environ: The variables for `env:NAME` references.

    Raises:
        InvalidConfig: If the executor is unknown or its settings are invalid.
    """
    definition = _find(name, project, member or {}, environ)
    if not _is_cheapest(definition.common.type):
        return definition
    common = definition.common
    choices = []
    for other in dict.fromkeys(definition.settings.executors):
        try:
            choice = _find(other, project, member or {}, environ)
            if choice.common.type == CHEAPEST:
                raise InvalidConfig(f"`{other}` is itself of type `{CHEAPEST}`", hint="list its executors instead")
        except InvalidConfig as error:
            message = f"`executors.{name}.executors`: {error.message}"
            raise InvalidConfig(message, error.problems, hint=error.hint) from None
        python = choice.common.python or common.python
        choices.append(evolve(choice, common=evolve(choice.common, store=common.store, python=python)))
    max_jobs = min(common.max_jobs, sum(choice.common.max_jobs for choice in choices))
    return evolve(definition, common=evolve(common, max_jobs=max_jobs), settings=tuple(choices))


def _find(name: str, project: Path | None, member: Mapping[str, Any], environ: Mapping[str, str]) -> ExecutorDefinition:
    if project is not None and DASK_ADDRESS.fullmatch(name):
        return evolve(_define(("executors", "dask"), {"address": "tcp" + name.removeprefix("dask")}), name=name)
    for file, keys in project_files(project) if project is not None else ():
        tree, origins = merge(read_file(str(file), environ, under=(*keys, name)))
        tables = _tables(tree, keys, origins)
        if name in tables:
            return _define((*keys, name), tables[name], origins, file)
    if name in member:
        return _define(("executors", name), member[name])
    if project is None:
        raise unknown_executor(name, list(member))
    if name in BUILT_IN or name in type_names():
        return _define(("executors", name), {})
    raise unknown_executor(name, [*project_executors(project), *member, *type_names()], "the project's graft.toml")


def check_executors(
    plan: Plan, project: Path, member: Mapping[str, Any] | None = None, environ: Mapping[str, str] = os.environ
) -> None:
    """Raise InvalidConfig unless this machine can use every executor of a project's plan."""
    for name, node in external_executors(plan).items():
        try:
            find_executor(name, project=project, member=member, environ=environ).check(environ)
        except InvalidConfig as error:
            if name == plan.executor:
                raise
            raise InvalidConfig(f"node `{node}`: {error.message}", error.problems, hint=error.hint) from None


def project_executors(project: Path) -> list[str]:
    """Return the names that the project's files define. Raises InvalidConfig if a file is unreadable."""
    names: list[str] = []
    for file, keys in project_files(project):
        tree, origins = merge(read_file(str(file), None, under=keys))
        names += _tables(tree, keys, origins)
    return list(dict.fromkeys(names))


def member_violations(settings: Settings) -> Iterator[Violation]:
    """Validate the executors of a member, as a `check` for `graft.config.load`."""
    for name, table in settings.executors.items():
        definition, violations = _structure(("executors", name), table, None)
        yield from violations
        if definition is not None and _is_cheapest(definition.common.type):
            for other in definition.settings.executors:
                choice = settings.executors.get(other)
                if not isinstance(choice, Mapping) or choice.get("type", other) == CHEAPEST:
                    hint = f"define `[executors.{other}]` with a type other than `{CHEAPEST}`"
                    yield Violation(("executors", name, "executors"), f"`{other}` cannot be chosen", hint)


def unknown_executor(name: str, known: list[str], location: str = "the settings of `graft serve`") -> InvalidConfig:
    """Return the error for a name that is not defined in `location`."""
    known = list(dict.fromkeys((*LOCAL_EXECUTORS, *known)))
    table = name if EXECUTOR_NAME.fullmatch(name) else "NAME"
    hint = f"define `[executors.{table}]` in {location}, or use one of {', '.join(known)}"
    if suggestion := did_you_mean(name.lower(), known):
        hint = f"{suggestion} Otherwise, {hint}"
    return InvalidConfig(f"unknown executor {name[:80]!r}", hint=hint)


def _tables(tree: dict[str, Any], keys: Keys, origins: Mapping[Keys, Origin]) -> dict[str, Any]:
    for key in keys:
        tree = tree.get(key, {})
        if not isinstance(tree, dict):
            raise config_error([locate(Violation(keys, f"expected tables such as [{'.'.join(keys)}.NAME]"), origins)])
    return tree


def _define(
    path: Keys, table: Any, origins: Mapping[Keys, Origin] | None = None, file: Path | None = None
) -> ExecutorDefinition:
    definition, violations = _structure(path, table, file)
    if definition is None:
        problems = [locate(violation, origins or {}) for violation in violations]
        raise config_error([evolve(problem, where=problem.where or str(file or "")) for problem in problems])
    return definition


def _structure(path: Keys, table: Any, file: Path | None) -> tuple[ExecutorDefinition | None, list[Violation]]:
    """Convert the table at `path`, whose last key is the executor's name and its default type."""
    name = path[-1]
    if local := misspelled_local(name):
        return None, [Violation(path, f"this name is reserved for the `{local}` executor", "choose another name")]
    if not EXECUTOR_NAME.fullmatch(name):
        expected = "expected up to 63 letters, digits, `_` or `-` that start with a letter"
        return None, [Violation(path, "invalid executor name", expected)]
    if not isinstance(table, Mapping):
        return None, [Violation(path, "expected a table of settings")]
    type_name = str(table.get("type", name))
    try:
        record = load_type(type_name).Settings
    except InvalidConfig as error:
        is_missing = "type" not in table and name not in type_names()
        return None, [
            Violation((*path, "type"), "this setting is required" if is_missing else error.message, error.hint)
        ]
    own_keys = attrs.fields_dict(record)
    common, violations = structure({key: table[key] for key in table if key in _COMMON_KEYS}, ExecutorSettings)
    settings, own_violations = structure({key: table[key] for key in table if key in own_keys}, record)
    violations += own_violations
    known = [*_COMMON_KEYS, *own_keys]
    for key in (key for key in table if key not in known):
        hint = did_you_mean(key, known) or f"expected one of {', '.join(known)}"
        violations.append(Violation((key,), f"unknown setting for type `{type_name}`", hint))
    if _is_cheapest(type_name) and common is not None and settings is not None:
        violations += _cheapest_violations(common, settings.executors)
    if common is None or violations:
        return None, [evolve(violation, path=(*path, *violation.path)) for violation in violations]
    store = common.store if not common.store or "://" in common.store else _absolute(common.store, file)
    python = _absolute(common.python, file) if "/" in common.python else common.python
    return ExecutorDefinition(name, evolve(common, type=type_name, store=store, python=python), settings, file), []


def _is_cheapest(type_name: str) -> bool:
    return type_name == CHEAPEST and is_built_in(type_name)


def _cheapest_violations(common: ExecutorSettings, names: tuple[str, ...]) -> Iterator[Violation]:
    if not names or any(name in LOCAL_EXECUTORS or not EXECUTOR_NAME.fullmatch(name) for name in names):
        yield Violation(("executors",), "expected the names of one or more external executors")
    if not common.store:
        yield Violation(("store",), "this setting is required", "name storage that all of its executors can reach")
    if common.hourly_cost:
        yield Violation(("hourly_cost",), "a job has the price of the chosen executor", "set it on each of those")


def _absolute(path: str, file: Path | None) -> str:
    return os.path.abspath((file.parent if file else Path()) / os.path.expanduser(path))
