"""The JSON Schema of flow files, generated from the key tables.

Editors find it through `#:schema ./graft.schema.json` on the first line. Names, dependencies and expression types are
left to `graft check`.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final

from graft.plan.placement import EXECUTOR_NAME
from graft.plan.quantities import CPU, DURATION_TEXT, MEMORY
from graft_dsl.declarations import MAPPING
from graft_dsl.grammar.keys import (
    KINDLESS_KEYS,
    MODIFIERS,
    ONCE_KEYS,
    PARAM,
    SCHEDULE,
    SECRET,
    TASKS,
    TOP_LEVEL_KEYS,
    is_inner_key,
    keys_of,
)
from graft_dsl.grammar.modifiers import Modifier
from graft_dsl.grammar.names import NODE_NAME, TARGET
from graft_dsl.grammar.shapes import (
    UNLIMITED,
    Anything,
    Argv,
    AttachedNode,
    Bool,
    Bound,
    Condition,
    DatetimeTemplate,
    Duration,
    DurationTemplate,
    ErrorType,
    Fields,
    FilePath,
    Form,
    Integer,
    IntegerTemplate,
    InvariantExpression,
    Items,
    KeyPart,
    KeySpec,
    ListOf,
    MachineResources,
    Matrix,
    Name,
    Nodes,
    Number,
    OneOf,
    PoolUnits,
    Rate,
    RateTemplate,
    Shape,
    TableOf,
    Templates,
    TemplateText,
    Text,
    Tolerance,
    TypeText,
)
from graft_dsl.grammar.triggers import KIND_KEYS, TRIGGER
from graft_dsl.kinds import KINDS
from graft_dsl.reader.matrix import CHOICES

Schema = dict[str, Any]

SCHEMA_FILE: Final = "graft.schema.json"
"""Stored next to the flow, so that editors work offline."""

DIALECT = "http://json-schema.org/draft-07/schema#"  # the draft that TOML editors support
_DURATION = rf"^\s*({DURATION_TEXT}\s*)+$"
_SCALAR = ["string", "number", "boolean"]
_ANY_KEY: Schema = {"additionalProperties": True}  # explicit, because tombi treats tables as closed by default


def json_schema() -> Schema:
    """Return the JSON Schema (draft 7) of flow files."""
    return {
        "$schema": DIALECT,
        "title": "Graft flow",
        "type": "object",
        "properties": {key: _top(key, field) for key, field in TOP_LEVEL_KEYS.items()},
        "additionalProperties": False,
        "definitions": {
            "nodes": _nodes(),
            "node": _node(),
            "attached": _attached(),
            "template": {key: value for key, value in _node().items() if key not in ("oneOf", "allOf", "dependencies")},
            "duration": {"type": "string", "pattern": _DURATION},
            "retry": _shape(MODIFIERS["retry"].shape),
            **{f"node-{kind}": {"propertyNames": {"enum": [kind, *keys_of(kind)]}} for kind in KINDS},
        },
    }


def schema_text() -> str:
    return json.dumps(json_schema(), indent=2, ensure_ascii=False) + "\n"


def _top(key: str, field: KeySpec) -> Schema:
    schema = _defaults() if key == "defaults" else _shape(field.shape)
    return (
        {"description": field.doc, **schema} if "$ref" not in schema else {"description": field.doc, "allOf": [schema]}
    )


def _nodes() -> Schema:
    return {
        "type": "object",
        "propertyNames": {"pattern": f"^{NODE_NAME.pattern}$"},
        "additionalProperties": {"$ref": "#/definitions/node"},
    }


def _node() -> Schema:
    """Return the schema of a node: exactly one kind, plus the modifiers it accepts."""
    properties = {kind.name: _described(kind.doc, kind.shape) for kind in KINDS.values()}
    properties |= {modifier.name: _modifier(modifier) for modifier in MODIFIERS.values()}
    return {
        "type": "object",
        "properties": properties,
        "additionalProperties": False,
        "oneOf": [
            *({"required": [kind]} for kind in KINDS),
            {"required": ["use"], "propertyNames": {"enum": list(MODIFIERS)}},  # the template supplies the kind
            {"required": ["needs"], "propertyNames": {"enum": list(KINDLESS_KEYS)}},
        ],
        "allOf": [{"if": {"required": [kind]}, "then": {"$ref": f"#/definitions/node-{kind}"}} for kind in KINDS],
        "dependencies": {m.name: _require_key(m.requires) for m in MODIFIERS.values() if m.requires},
    }


def _require_key(key: str) -> Schema:
    """Require `key`, or a template that may supply it."""
    return {"anyOf": [{"required": [name]} for name in (*(sorted(MAPPING) if key in MAPPING else [key]), "use")]}


def _attached() -> Schema:
    """Return the schema of an `undo` or `check`."""
    keys = {key for kind in TASKS for key in keys_of(kind) if is_inner_key(kind, key)}
    properties = {kind: _described(KINDS[kind].doc, KINDS[kind].shape) for kind in TASKS}
    properties |= {key: _modifier(MODIFIERS[key]) for key in sorted({*keys, *ONCE_KEYS})}
    return {
        "type": "object",
        "properties": properties,
        "additionalProperties": False,
        "oneOf": [{"required": [kind]} for kind in TASKS],
    }


def _attached_or_target(shape: AttachedNode) -> Schema:
    if shape.own_keys is None:
        return {"anyOf": [{"$ref": "#/definitions/attached"}, _string_schema(Text())]}
    own = _shape(shape.own_keys)
    task = _attached()
    return task | {"properties": own["properties"] | task["properties"], "required": own["required"]}


def _modifier(modifier: Modifier) -> Schema:
    if modifier.name == "retry":
        return {"description": modifier.doc, "allOf": [{"$ref": "#/definitions/retry"}]}
    return _described(modifier.doc, modifier.shape)


def _described(doc: str, shape: Shape) -> Schema:
    schema = _shape(shape)
    return {"description": doc, "allOf": [schema]} if "$ref" in schema else {"description": doc, **schema}


def _defaults() -> Schema:
    common = {m.name: _modifier(m) for m in MODIFIERS.values() if m.default == "every" and set(m.kinds) & set(TASKS)}
    kinds = {}
    for kind in KINDS:
        own = {m.name: _modifier(m) for m in MODIFIERS.values() if m.default != "never" and kind in m.kinds}
        shape = KINDS[kind].shape
        if isinstance(shape, Fields):
            own |= {key: _described(shape.keys[key].doc, shape.keys[key].shape) for key in KINDS[kind].defaults}
        kinds[kind] = {"type": "object", "properties": own, "additionalProperties": False}
    return {"type": "object", "properties": {**common, **kinds}, "additionalProperties": False}


def _shape(shape: Shape) -> Schema:
    return _WRITERS[type(shape)](shape)


def _fields_schema(shape: Fields) -> Schema:
    table: Schema = {
        "type": "object",
        "properties": {key: _described(field.doc, field.shape) for key, field in shape.keys.items()},
        "additionalProperties": False,
    }
    required = [key for key, field in shape.keys.items() if field.required]
    if required:
        table["required"] = required
    if shape is SECRET:
        table["oneOf"] = [{"required": [key]} for key in shape.keys]
    if shape is SCHEDULE:
        table["oneOf"] = [{"required": [key]} for key in ("cron", "every")]
    if shape is TRIGGER:
        table["oneOf"] = [{"required": [key]} for key in KIND_KEYS]
    if shape is PARAM:
        table["anyOf"] = [{"required": [key]} for key in ("type", "default", "values")]
    if shape.shorthand is None:
        return table
    return {"anyOf": [_shape(shape.keys[shape.shorthand].shape), table]}


def _choice_schema(shape: OneOf) -> Schema:
    choice = {"enum": list(shape.values)} | ({"default": shape.default} if shape.default else {})
    other = TARGET if shape.or_class else EXECUTOR_NAME if shape.or_executor else None
    return {"anyOf": [choice, {"type": "string", "pattern": f"^{other.pattern}$"}]} if other else choice


def _list_schema(shape: ListOf) -> Schema:
    array: Schema = {"type": "array", "items": _shape(shape.element)}
    if shape.min_length:
        array["minItems"] = shape.min_length
    return {"anyOf": [_shape(shape.element), array]} if shape.or_single else array


def _number_schema(shape: Number) -> Schema:
    return {"type": "number", "minimum": shape.minimum, "maximum": shape.maximum}


def _integer_schema(shape: Integer | IntegerTemplate) -> Schema:
    schema = {"type": "integer", "minimum": shape.minimum, "maximum": shape.maximum}
    if isinstance(shape, Integer) and shape.unlimited is not None:
        return {"anyOf": [schema, {"enum": [UNLIMITED]}]}
    return schema


def _or_template(shape: Integer | Duration, schema: Schema) -> Schema:
    return {"anyOf": [schema, {"type": "string", "pattern": r"\$\{"}]} if shape.or_template else schema


def _string_schema(shape: Text) -> Schema:
    return {"type": "string"} if shape.empty else {"type": "string", "minLength": 1}


def _matrix_schema(shape: Matrix) -> Schema:
    single: Schema = {"type": "array", "items": {"type": "object", "minProperties": 1, **_ANY_KEY}}
    return {
        "type": "object",
        "properties": dict.fromkeys(CHOICES, single),
        "additionalProperties": {"type": "array", "minItems": 1},
    }


_COUNT: Schema = {"type": "integer", "minimum": 1}
_COUNTS: Schema = {"type": "object", "additionalProperties": _COUNT}
_DURATION_REF: Schema = {"$ref": "#/definitions/duration"}
_WRITERS: dict[type, Callable[[Any], Schema]] = {
    Text: _string_schema,
    Name: lambda shape: {"type": "string", "minLength": 1},
    Bool: lambda shape: {"type": "boolean"},
    Integer: lambda shape: _or_template(shape, _integer_schema(shape)),
    Number: _number_schema,
    Bound: lambda shape: {"type": ["number", "string"]},
    Duration: lambda shape: _or_template(shape, _DURATION_REF),
    DurationTemplate: lambda shape: {"type": "string"},
    DatetimeTemplate: lambda shape: {"type": "string"},
    RateTemplate: lambda shape: {"type": "string"},
    Rate: lambda shape: {"type": "string", "pattern": r"^\s*\d+\s*/\s*(s|m|h|d)\s*$"},
    IntegerTemplate: lambda shape: {"anyOf": [_integer_schema(shape), {"type": "string"}]},
    PoolUnits: lambda shape: {
        "type": "object",
        "properties": {"cluster": {"anyOf": [_COUNTS, _COUNT]}},
        "additionalProperties": _COUNT,
    },
    MachineResources: lambda shape: {
        "type": "object",
        "properties": {CPU: {"type": "number", "minimum": 0}, MEMORY: {"type": "string", "minLength": 1}},
        "additionalProperties": {"type": "integer", "minimum": 0},
    },
    Tolerance: lambda shape: {
        "anyOf": [{"type": "integer", "minimum": 0}, {"type": "string", "pattern": r"^\s*\d{1,3}\s*%\s*$"}]
    },
    OneOf: _choice_schema,
    TypeText: lambda shape: {"type": ["string", "object", "array"], **_ANY_KEY},
    ErrorType: lambda shape: {"type": "string", "minLength": 1},
    TemplateText: lambda shape: {"type": _SCALAR},
    KeyPart: lambda shape: _string_schema(Text()),
    FilePath: lambda shape: _string_schema(Text(shape.expected)),
    Condition: lambda shape: {"type": ["string", "boolean"]},
    InvariantExpression: lambda shape: {"type": "string", "minLength": 1},
    Items: lambda shape: {"type": ["string", "array", "object"], **_ANY_KEY},
    Matrix: _matrix_schema,
    Anything: lambda shape: _ANY_KEY,
    Argv: lambda shape: {"anyOf": [{"type": "array", "items": {"type": _SCALAR}, "minItems": 1}, {"type": "string"}]},
    ListOf: _list_schema,
    TableOf: lambda shape: {"type": "object", "additionalProperties": _shape(shape.element)},
    Fields: _fields_schema,
    Nodes: lambda shape: {"$ref": "#/definitions/nodes"},
    Templates: lambda shape: {"type": "object", "additionalProperties": {"$ref": "#/definitions/template"}},
    Form: lambda shape: {"type": "object", "additionalProperties": _shape(PARAM)},
    AttachedNode: _attached_or_target,
}
