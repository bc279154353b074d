"""The `[sim]` settings of an app, which are in `pyproject.toml` so that its code needs none.

They can be read without importing the app, so its servers can start first.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final

import tomli
from attrs import frozen

from graft.errors import UsageError
from graft.plan.sim_settings import Services
from graft.use_cases.files import read_text
from graft.use_cases.simulation.service_literals import valid_services
from graft.usercode.importer import did_you_mean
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
    keys = (*_ROOT, _FLOWS, flow) if flow else _ROOT
    return f"[{'.'.join(keys)}]"


@frozen
class AppSettings:
    """The table that all flows of an app share, and those of single flows by name."""

    source: TomlSource
    shared: Mapping[str, Any]
    flows: Mapping[str, Mapping[str, Any]]

    @classmethod
    def read(cls) -> AppSettings:
        """Read the file in the working directory, if there is one. The compiler checks its keys. Raises UsageError."""
        text = read_text(Path(FILE)) if Path(FILE).is_file() else ""
        try:
            document = tomli.loads(text)
        except tomli.TOMLDecodeError as error:
            raise UsageError(f"{FILE}: {error}") from None
        shared = _without(_table_at(document, *_ROOT), _FLOWS)
        flows = {name: _table_at(document, *_ROOT, _FLOWS, name) for name in _table_at(document, *_ROOT, _FLOWS)}
        for key in _UNSHARED_KEYS:
            if key in shared:
                raise UsageError(f"{FILE}: `{key}` applies to one flow", hint=f"move it to {table_header('NAME')}")
        for name, table in flows.items():
            if not isinstance(table.get(_SKIP, False), bool):
                raise UsageError(f"{FILE}: `{_SKIP}` in {table_header(name)} must be true or false")
        return cls(TomlSource(FILE, text), shared, flows)

    def check_names(self, names: Collection[str]) -> None:
        """Raise UsageError if a table belongs to none of an app's flows."""
        for name in self.flows:
            if name not in names:
                problem = f"{FILE} has {table_header(name)}, but the app has no flow or task of that name"
                raise UsageError(problem, hint=did_you_mean(name, names) or None)

    def is_skipped(self, flow: str) -> bool:
        return bool(self.flows.get(flow, {}).get(_SKIP))

    def services(self) -> Services:
        """Return the services in all tables, since importing the app imports every flow."""
        tables = (self.shared, *self.flows.values())
        return tuple(service for table in tables for service in valid_services(table.get("services")))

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
        mocks = self.shared.get("mock")
        shared_mocks = frozenset(mocks if isinstance(mocks, dict) else ())
        table = merge_settings(self.shared, own)
        return SimAdditions(
            table, self.source, places, may_start_runs=True, shared_mocks=shared_mocks, app_module=app_module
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
