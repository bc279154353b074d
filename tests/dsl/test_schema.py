"""The flow file JSON Schema, checked with a minimal validator."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from datetime import date, datetime, time
from pathlib import Path
from typing import Any

import pytest
import tomli

from graft.utilities.toml_parser import READS_TOML_1_1
from graft_dsl import TEMPLATES, json_schema
from graft_dsl.editor.key_tables import rows_at
from graft_dsl.grammar.keys import MODIFIERS, keys_of
from graft_dsl.kinds import KINDS

GOLDEN = Path(__file__).parent / "golden"
VALID = sorted(path.parent.name for path in GOLDEN.glob("*/plan.json"))
SCHEMA = json_schema()
_TYPES: dict[str, tuple[type, ...]] = {
    "object": (dict,),
    "array": (list,),
    "string": (str, date, datetime, time),
    "number": (int, float),
    "integer": (int,),
    "boolean": (bool,),
}


def valid(schema: dict[str, Any], value: Any) -> bool:
    """Validate against the subset of Draft 7 that the schema uses. Unknown keywords raise."""
    return all(_CHECKS[key](argument, value, schema) for key, argument in schema.items())


def _type(types: str | list[str], value: Any, schema: Any) -> bool:
    names = [types] if isinstance(types, str) else types
    if isinstance(value, bool):
        return "boolean" in names
    return any(isinstance(value, _TYPES[name]) for name in names)


def _additional(allowed: Any, value: Any, schema: Any) -> bool:
    if allowed is True or not isinstance(value, dict):
        return True
    extra = [child for key, child in value.items() if key not in schema.get("properties", {})]
    return not extra if allowed is False else all(valid(allowed, item) for item in extra)


def _reference(name: str, value: Any, schema: Any) -> bool:
    return valid(SCHEMA["definitions"][name.removeprefix("#/definitions/")], value)


def _always(argument: Any, value: Any, schema: Any) -> bool:
    return True


_CHECKS: dict[str, Any] = {
    **dict.fromkeys(("$schema", "title", "description", "default", "definitions", "then"), _always),
    "$ref": _reference,
    "type": _type,
    "enum": lambda values, value, _: value in values,
    "pattern": lambda pattern, value, _: not isinstance(value, str) or re.search(pattern, value) is not None,
    "minLength": lambda least, value, _: not isinstance(value, str) or len(value) >= least,
    "minimum": lambda least, value, _: not isinstance(value, (int, float)) or value >= least,
    "maximum": lambda most, value, _: not isinstance(value, (int, float)) or value <= most,
    "minItems": lambda least, value, _: not isinstance(value, list) or len(value) >= least,
    "items": lambda inner, value, _: not isinstance(value, list) or all(valid(inner, element) for element in value),
    "required": lambda keys, value, _: not isinstance(value, dict) or all(key in value for key in keys),
    "properties": lambda keys, value, _: (
        not isinstance(value, dict) or all(valid(keys[key], child) for key, child in value.items() if key in keys)
    ),
    "additionalProperties": lambda allowed, value, schema: (
        not isinstance(value, dict) or _additional(allowed, value, schema)
    ),
    "propertyNames": lambda inner, value, _: not isinstance(value, dict) or all(valid(inner, key) for key in value),
    "minProperties": lambda least, value, _: not isinstance(value, dict) or len(value) >= least,
    "dependencies": lambda dependencies, value, _: all(
        valid(subschema, value) for key, subschema in dependencies.items() if key in value
    ),
    "allOf": lambda parts, value, _: all(valid(part, value) for part in parts),
    "anyOf": lambda parts, value, _: any(valid(part, value) for part in parts),
    "oneOf": lambda parts, value, _: sum(valid(part, value) for part in parts) == 1,
    "if": lambda condition, value, schema: not valid(condition, value) or valid(schema["then"], value),
}


@pytest.mark.parametrize("name", VALID)
def test_every_valid_golden_file_validates(name: str) -> None:
    for path in (GOLDEN / name).rglob("*.toml"):
        assert valid(SCHEMA, tomli.loads(path.read_text())), path


@pytest.mark.parametrize("name", TEMPLATES)
def test_the_templates_validate(name: str) -> None:
    for path, text in TEMPLATES[name].files("x").items():
        assert not path.endswith("flow.toml") or valid(SCHEMA, tomli.loads(text))


@pytest.mark.parametrize(
    "text",
    [
        "x = 1",
        "[nodes.a]\ntimeout = '5s'",
        "[nodes.a]\nrun = 'x'\npython = 'm:f'",
        "[nodes.a]\nrun = 'x'\nzzz = 1",
        "[nodes.a]\nsleep = '5s'\nenv = { A = '1' }",
        "[nodes.a]\nrun = 'x'\ntimeout = 5",
        "[nodes.a]\nrun = 'x'\ntimeout = '5 minutes'",
        "[nodes.a]\nrun = 'x'\nneeds = 'b'",
        "[nodes.a]\nrun = 'x'\njoin = 'all'",
        "[nodes.a]\nrun = 'x'\nmax_parallel = 3",
        "[nodes.a]\nrun = 'x'\nretry = { attempts = 0 }",
        "[nodes.a]\nhttp = { method = 'GET' }",
        "[nodes.a]\nrun = 'x'\ncatch = [{ on = [], to = 'b' }]",
        "[nodes.'a b']\nrun = 'x'",
        "[nodes.g.nodes.a]\nrun = 5",
        "[nodes.a]\nrun = 'x'\n[secrets]\nt = { env = 'A', file = 'b' }",
        "[nodes.a]\nrun = 'x'\n[params]\np = { doc = 'x' }",
        "[nodes.a]\nrun = 'x'\n[defaults]\nneeds = ['a']",
        "[nodes.a]\nrun = 'x'\n[defaults.sleep]\nretry = {}",
        "graft = 2\n[nodes.a]\nrun = 'x'",
    ],
)
def test_schema_rejects_invalid_flows(text: str) -> None:
    assert not valid(SCHEMA, tomli.loads(text))


def tables(schema: Any) -> Iterator[dict[str, Any]]:
    """Yield the subschemas that accept an object."""
    if isinstance(schema, dict):
        kinds = schema.get("type", [])
        if "object" in ([kinds] if isinstance(kinds, str) else kinds):
            yield schema
    if isinstance(schema, dict | list):
        for inner in schema.values() if isinstance(schema, dict) else schema:
            yield from tables(inner)


def test_every_object_declares_additional_properties() -> None:
    """Strict TOML language servers otherwise warn about every key."""
    assert [table for table in tables(SCHEMA) if "additionalProperties" not in table] == []
    free = {"returns": {"file": "string"}, "on_timeout": {"value": {"cents": 0}}, "for_each": {"a": 1}}
    for key, value in free.items():
        assert valid(SCHEMA["definitions"]["node"]["properties"][key], value), key


@pytest.mark.skipif(not READS_TOML_1_1, reason="a golden file uses TOML 1.1")
def test_a_real_validator_agrees() -> None:
    jsonschema = pytest.importorskip("jsonschema")
    jsonschema.Draft7Validator.check_schema(SCHEMA)
    validator = jsonschema.Draft7Validator(json.loads(json.dumps(SCHEMA)))
    for name in VALID:
        document = json.loads(json.dumps(tomli.loads((GOLDEN / name / "flow.toml").read_text()), default=str))
        assert not list(validator.iter_errors(document)), name


# Other output derived from the key tables


def test_kinds_and_modifiers_are_consistent() -> None:
    assert not set(KINDS) & set(MODIFIERS)
    for modifier in MODIFIERS.values():
        assert set(modifier.kinds) <= set(KINDS)
        assert modifier.requires is None or modifier.requires in MODIFIERS


def test_key_examples_are_valid_toml() -> None:
    rows: list[Any] = [*KINDS.values(), *MODIFIERS.values()]
    for row in rows:
        assert row.name in str(tomli.loads(row.example)), row.name


def complete(path, present=()):
    return {name: row.doc for name, row in rows_at(path, present).items() if name not in present}


def test_completion() -> None:
    assert {"nodes", "params", "finally"} <= set(complete(()))
    assert "name" not in complete((), ["name"])
    assert {"run", "needs", "env"} <= set(complete(("nodes", "a")))
    sleep = complete(("nodes", "a"), ["sleep", "when"])
    assert set(sleep) == set(keys_of("sleep")) - {"when"}
    assert "timeout" in complete(("defaults",))
    assert "output" not in complete(("defaults",))
    assert "output" in complete(("defaults", "run"))
    assert set(complete(("secrets", "x"))) == {"env", "file"}
    assert complete(("nodes", "g", "nodes", "a"), ["fail"]).keys() == set(keys_of("fail"))
