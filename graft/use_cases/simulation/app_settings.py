"""The `[sim]` settings of an app, which are in `pyproject.toml` so that its code needs none.

They can be read without importing the app, so its servers can start first.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from attrs import frozen

from graft.errors import UsageError
from graft.plan.sim_settings import Services
from graft.programs.dag_builder import python_target
from graft.use_cases.files import read_text
from graft.use_cases.flows.flow_objects import base_of
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.simulation.service_literals import valid_services
from graft.utilities.suggestions import did_you_mean
from graft.utilities.toml_parser import TomlError, parse_toml
from graft_dsl import Compiled
from graft_dsl.python.steps import FlowFunction
from graft_dsl.reader.sim_override import SIM, SimAdditions, merge_settings
from graft_dsl.toml.locations import Path as KeyPath
from graft_dsl.toml.locations import TomlSource

FILE: Final = "pyproject.toml"
_ROOT: Final = ("tool", "graft", "sim")
_FLOWS: Final = "flows"
_SKIP: Final = "skip"
_UNSHARED_KEYS: Final = ("params", "runs", _SKIP)


def table_header(flow: str = "") -> str:
    """Return the header of the table for one flow, or of the shared one."""
    key = f'"{flow}"' if "." in flow else flow
    keys = (*_ROOT, _FLOWS, key) if flow else _ROOT
    return f"[{'.'.join(keys)}]"


def compile_with_settings(flow: str, *, allow_outside: bool, imported: list[Path] | None = None) -> Compiled:
    """Compile a FLOW like `compile_flow`, with its app's settings. Any other flow gets only their services."""
    load = partial(compile_flow, flow, allow_outside=allow_outside, imported=imported)
    settings = AppSettings.of_flow(flow)
    compiled = load()  # Only this reveals the flow's name and its app.
    if compiled.app and not settings.is_empty:
        return load(splice=settings.additions(compiled.plan.name, compiled.simulation.app_module))
    if services := settings.services():
        return load(splice=SimAdditions({"services": dict(services)}, settings.source, {(SIM,): _ROOT}))
    return compiled


@frozen
class AppSettings:
    """The table that all flows of an app share, and those of single flows by name."""

    source: TomlSource
    shared: Mapping[str, Any]
    flows: Mapping[str, Mapping[str, Any]]

    @classmethod
    def of_flow(cls, flow: str | Path | FlowFunction) -> AppSettings:
        """Read the settings of the project of a Python flow. A TOML flow has none. Raises UsageError."""
        if isinstance(flow, FlowFunction):
            return cls.read(base_of(flow))
        target = python_target(str(flow))
        return cls._parse(FILE, "") if target is None else cls.read(target.base)

    @classmethod
    def read(cls, base: Path = Path()) -> AppSettings:
        """Read the first file with settings in `base`, its parents or the working directory. Raises UsageError."""
        for directory in (base, *base.resolve().parents, Path()):
            file = directory / FILE
            text = read_text(file) if os.path.isfile(file) and os.access(file, os.R_OK) else ""
            # A file that belongs only to other tools may be a template, or use a later version of TOML.
            if "graft" in text and not (settings := cls._parse(str(file), text)).is_empty:
                return settings
        return cls._parse(FILE, "")

    @classmethod
    def _parse(cls, file: str, text: str) -> AppSettings:
        """Split a file into its tables. The compiler checks their keys."""
        try:
            document = parse_toml(text)
        except TomlError as error:
            raise UsageError(f"{file}: {error}") from None
        shared = _without(_table_at(document, *_ROOT), _FLOWS)
        flows = {name: _table_at(document, *_ROOT, _FLOWS, name) for name in _table_at(document, *_ROOT, _FLOWS)}
        for key in _UNSHARED_KEYS:
            if key in shared:
                raise UsageError(f"{FILE}: `{key}` applies to one flow", hint=f"move it to {table_header('NAME')}")
        for name, table in flows.items():
            if not isinstance(table.get(_SKIP, False), bool):
                raise UsageError(f"{FILE}: `{_SKIP}` in {table_header(name)} must be true or false")
        return cls(TomlSource(file, text), shared, flows)

    @property
    def is_empty(self) -> bool:
        return not (self.shared or self.flows)

    @property
    def shared_mocks(self) -> frozenset[str]:
        mocks = self.shared.get("mock")
        return frozenset(mocks if isinstance(mocks, dict) else ())

    def check_names(self, names: Collection[str]) -> None:
        """Raise UsageError if a table belongs to none of an app's flows."""
        for name in self.flows:
            if name not in names:
                problem = f"{FILE} has {table_header(name)}, but the app has no flow or task of that name"
                raise UsageError(problem, hint=did_you_mean(name, names) or None)

    def is_skipped(self, flow: str) -> bool:
        return bool(self.flows.get(flow, {}).get(_SKIP))

    def services(self, own: Services = ()) -> Services:
        """Add the services in all tables to a flow's `own`, since importing the app imports every flow."""
        tables = (self.shared, *self.flows.values())
        declared = dict(service for table in tables for service in valid_services(table.get("services")))
        return tuple(sorted((dict(own) | declared).items()))

    def additions(self, flow: str, app_module: str) -> SimAdditions:
        """Return the settings of one flow for the compiler."""
        own = _without(self.flows.get(flow, {}), _SKIP)
        places: dict[KeyPath, KeyPath] = {(SIM,): _ROOT}
        for key, value in own.items():
            at = (*_ROOT, _FLOWS, flow, key)
            if isinstance(value, dict) and key in self.shared:
                places.update({(SIM, key, entry): (*at, entry) for entry in value})
            else:
                places[SIM, key] = at
        table = merge_settings(self.shared, own)
        return SimAdditions(
            table, self.source, places, may_start_runs=True, shared_mocks=self.shared_mocks, app_module=app_module
        )


def _table_at(table: dict[str, Any], *keys: str) -> dict[str, Any]:
    for depth, key in enumerate(keys, 1):
        value = table.get(key, {})
        if not isinstance(value, dict):
            raise UsageError(f"{FILE}: `{'.'.join(keys[:depth])}` must be a table")
        table = value
    return table


def _without(table: Mapping[str, Any], omitted: str) -> dict[str, Any]:
    return {key: value for key, value in table.items() if key != omitted}
