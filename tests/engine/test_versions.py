"""The cluster version that each command requires."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import attrs
import pytest

from graft.engine.commands import (
    CLUSTER_VERSION,
    COMMANDS,
    FLOOR_VERSION,
    RegisterPlan,
    needed_version,
)
from graft.plan import Block, Node, Plan, codec, encode
from graft.plan.actions import PythonAction


def plan_of(node: Node) -> bytes:
    return encode(Plan("p", (Block("flow", "p", (node,)),)))


@pytest.mark.parametrize("cls", COMMANDS, ids=lambda cls: cls.__name__)
def test_added_field_requires_its_version_only_when_set(cls: Any) -> None:
    empty = dict.fromkeys(cls.__match_args__, b"")
    assert needed_version(cls(**empty)) == cls.since_version
    for name, version in cls.field_versions.items():
        assert cls.since_version < needed_version(cls(**empty | {name: b"x"})) == version <= CLUSTER_VERSION


def test_plan_requires_version_of_its_newest_feature(monkeypatch: pytest.MonkeyPatch) -> None:
    """An older member would reject the unknown field, and the replicas would diverge."""
    plain, used = Node("a", PythonAction("m:f")), Node("a", PythonAction("m:f"), runs_on=(("gpu", "*"),))
    monkeypatch.setitem(codec.ADDED_FIELDS[Node], "runs_on", CLUSTER_VERSION)
    assert needed_version(RegisterPlan(plan_of(plain))) == 1
    assert needed_version(RegisterPlan(plan_of(used))) == CLUSTER_VERSION


def test_invalid_plan_is_left_for_engine_to_reject() -> None:
    assert needed_version(RegisterPlan(b"{}")) == 1


def later() -> Iterator[tuple[str, int]]:
    for record, names in codec.ADDED_FIELDS.items():
        known: Any = {field.name for field in attrs.fields(record)}
        assert names.keys() <= known, f"{record.__name__} has no {names.keys() - known}"
        yield from ((f"{record.__name__}.{name}", version) for name, version in names.items())


def test_all_required_versions_exist() -> None:
    assert {name for name, version in later() if version and not FLOOR_VERSION < version <= CLUSTER_VERSION} == set()
