"""Replacement of a flow's `[sim]` table by a test case's.

Step models, other runs and deployed flows are inherited from the flow, because the external systems are the same in
every test.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from graft_dsl.diagnostics import At, Part, SourceLocation, SourceText
from graft_dsl.toml.locations import Path

SIM = "sim"
INHERITED = ("others", "deployed", "lifespan")
CUMULATIVE = ("invariant", "ignore")


class SimOverride(msgspec.Struct, frozen=True, eq=False):
    """A replacement `[sim]` table. `places` maps key paths in the flow to key paths in `source`.

    With `may_start_runs`, it can name steps that the flow lacks. For the later fields, see `Simulation`.
    """

    table: Mapping[str, Any]
    source: SourceText
    places: Mapping[Path, Path]
    may_start_runs: bool = False
    shared_mocks: frozenset[str] = frozenset()
    app_module: str = ""

    def apply_to(self, own: Any) -> Mapping[str, Any]:
        """Return `table`, with what it inherits from the flow's table."""
        table = {key: own[key] for key in INHERITED if isinstance(own, dict) and key in own} | dict(self.table)
        mocks, flow_mocks = self.table.get("mock", {}), own.get("mock") if isinstance(own, dict) else None
        if not isinstance(mocks, dict) or not isinstance(flow_mocks, dict):
            return table
        models = {
            step: {"model": mock["model"]} | mocks.get(step, {})
            for step, mock in flow_mocks.items()
            if isinstance(mock, dict) and "model" in mock and isinstance(mocks.get(step, {}), dict)
        }
        return {**table, "mock": mocks | models}

    def is_inherited(self, at: Path) -> bool:
        """Return whether the key at `at` comes from the flow rather than the override."""
        mocks = self.table.get("mock", {})
        if at[1:] and at[1] in INHERITED:
            return at[1] not in self.table
        if at[:2] != (SIM, "mock") or len(at) < 3 or not isinstance(mocks, dict):
            return False
        return at[2] not in mocks or (at[3:4] == ("model",) and "model" not in mocks[at[2]])


class SimAdditions(SimOverride, frozen=True, eq=False):
    """Settings that are merged into a flow's own `[sim]`, instead of replacing it."""

    def apply_to(self, own: Any) -> Mapping[str, Any]:
        return merge_settings(own if isinstance(own, dict) else {}, self.table)

    def is_inherited(self, at: Path) -> bool:
        value: Any = self.table
        for key in at[1:3]:
            is_container = isinstance(value, (dict, list))
            if not is_container:
                break
            keys = range(len(value)) if isinstance(value, list) else value
            if key not in keys:
                return True
            value = value[key]
        return False


def merge_settings(base: Mapping[str, Any], additions: Mapping[str, Any]) -> dict[str, Any]:
    """Merge two `[sim]` tables. Tables and the `CUMULATIVE` lists are joined, and otherwise `additions` wins."""
    merged = dict(base)
    for key, value in additions.items():
        previous = base.get(key)
        if isinstance(value, dict) and isinstance(previous, dict):
            merged[key] = previous | value
        elif key in CUMULATIVE and isinstance(value, list) and isinstance(previous, list):
            merged[key] = value + previous
        else:
            merged[key] = value
    return merged


class OverriddenSource(msgspec.Struct, frozen=True, eq=False):
    """A source that resolves overridden keys in the override's file, and all others in the flow's."""

    own: SourceText
    splice: SimOverride

    @property
    def name(self) -> str:
        return self.own.name

    def locate(self, at: At, part: Part, span: tuple[int, int] | None) -> SourceLocation:
        if not isinstance(at, tuple) or at[:1] != (SIM,) or self.splice.is_inherited(at):
            return self.own.locate(at, part, span)
        size = next(size for size in range(len(at), 0, -1) if at[:size] in self.splice.places)
        return self.splice.source.locate((*self.splice.places[at[:size]], *at[size:]), part, span)
