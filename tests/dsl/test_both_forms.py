"""Equivalence of TOML and Python flows, and language coverage of the golden flows."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from graft.plan import plan_hash
from graft.plan.flow_paths import without_flow_paths
from graft.plan.joins import DEFAULT_JOIN, JOINS
from graft.plan.state import REDUCERS
from graft.usercode.signatures import signature
from graft_dsl import compile_file
from graft_dsl.grammar.keys import MODIFIERS, TOP_LEVEL_KEYS
from graft_dsl.kinds import KINDS
from tests.support.python_flows import compile_python, exported, forget

ROOT = Path(__file__).resolve().parents[2]
GOLDEN = sorted(file_path.parent for file_path in ROOT.glob("tests/dsl/golden/*/flow.py"))
EXAMPLES = sorted(
    {file_path.parent for file_path in ROOT.glob("examples/*/flow.*") if file_path.suffix in (".py", ".toml")}
)

IN_FILES: Final = frozenset({"graft", "include", "templates", "use"})
"""TOML-only keys. Python flows use functions and variables instead."""

RULES: Final[dict[str, set[str]]] = {
    "Node kinds": {*KINDS},
    "Modifiers": MODIFIERS.keys() - IN_FILES,
    "Includes": {"flow", "pick.toml"},
    "Dependencies": {"needs", "${ fetch.out }", "${ charge.error }"},
    "Joins": set[str](JOINS) - {DEFAULT_JOIN},
    "Failure propagation": {"catch", "to", "on_failure", "ends", "finally"},
    "Retries": {"retry", "attempts", "initial", "max", "on", "never"},
    "Timeouts": {"timeout", "total_timeout", "queue_timeout", "heartbeat"},
    "Approvals and signals": {"approval", "signal", "ask", "fields", "by", "returns", "on_timeout"},
    "Errors": {"http.402", "http.5xx", "exit.75", "timeout", "python.Refused"},
    "Fan-out": {"for_each", "as", "max_parallel", "tolerate", "each_key", "matrix"},
    "Loops": {"repeat", "until", "max"},
    "Pools, priority and concurrency": {"uses", "limit", "rate", "priority", "concurrency", "when_full"},
    "Machine resources": {"resources", "cpu", "memory"},
    "Side effects": {"effect", "pure", "idempotent", "once", "check"},
    "Caching": {"cache", "key", "code", "ttl"},
    "Compensation": {"undo"},
    "Results": {"output", "json", "lines", "text", "none", "returns"},
    "Files": {"file", "output_path", "artifacts"},
    "Shared state": {"state", "reduce", *REDUCERS} - {"replace"},
    "Expressions": {"${ default(charge.out.id, '') }", "fetch.out.risk > 0.8"},
    "No injection": {"env", "stdin"},
    "Secrets": {"secrets", "bearer", "${ secrets.PAY_TOKEN }"},
    "Params": {"type", "default", "pattern", "min", "max", "values", "doc"},
    "Hooks": {"failure", "${ run.error.title }"},
    "Upgrades": {"version"},
    "Schedules": {"schedules", "cron", "tz", "overlap", "catch_up", "${ schedule.date }"},
    "Dynamic nodes": {"expands"},
    "Class nodes": {"steps:Planner"},
    "Retention": {"retention", "age"},
    "Python flows": TOP_LEVEL_KEYS.keys() - IN_FILES - {"operators"},
    "Simulation": {"sim", "mock", "invariant"},
}
"""The keys and values that demonstrate each language rule."""


@pytest.mark.parametrize("directory", [*GOLDEN, *EXAMPLES], ids=lambda directory: directory.name)
def test_toml_and_python_compile_to_the_same_plan(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(directory)
    forget(*(file.stem for file in Path().glob("*.py")))
    in_toml, in_python = compile_file(Path("flow.toml"), python=signature), compile_python("flow.py")
    assert in_python.plan == without_flow_paths(in_toml.plan)
    assert (in_python.schedules, in_python.retention) == (in_toml.schedules, in_toml.retention)
    assert in_python.triggers == in_toml.triggers
    assert plan_hash(in_python.plan) == plan_hash(without_flow_paths(in_toml.plan))


def test_long_example_compiles_to_the_same_plan(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT / "examples/orders")
    forget(*(file.stem for file in Path().glob("*.py")))
    assert compile_python("fulfil.py").plan == compile_file(Path("fulfil.toml"), python=signature).plan


def test_export_preserves_the_plan(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT / "tests/dsl/golden/long_example")
    forget("flow", "pick", "shop")
    for name, text in exported("flow.py").items():
        (tmp_path / name).write_text(text)
    written = compile_file(tmp_path / "fulfil.toml")
    assert plan_hash(written.plan) == plan_hash(compile_python("flow.py").plan)


def words(value: Any) -> Iterator[str]:
    """Yield all keys and strings in a document."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, list):
        for element in value:
            yield from words(element)
    elif isinstance(value, dict):
        yield from value
        for element in value.values():
            yield from words(element)


def test_golden_flows_cover_every_rule() -> None:
    page = (ROOT / "docs/internals/language.md").read_text()
    headings = set(re.findall("^## (.+)$", page, re.MULTILINE)) - {"Add a node key"}
    assert headings <= RULES.keys()  # The reference has the others.
    files = [directory / "flow.toml" for directory in GOLDEN]
    shown = {word for file in files for word in words(tomllib.loads(file.read_text()))}
    assert {rule: missing for rule, expected in RULES.items() if (missing := expected - shown)} == {}
