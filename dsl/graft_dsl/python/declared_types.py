"""The Python types that a flow function declares, which the types of its document cannot express."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from graft.plan.python_types import ANY, PythonType, annotated_type, generic, record, value_type
from graft.utilities.type_hints import type_hints
from graft_dsl.declarations import MAPPING
from graft_dsl.python.recording import RecordedNode
from graft_dsl.python.references import Reference
from graft_dsl.python.steps import FlowFunction


def declared_types(function: FlowFunction) -> dict[str, PythonType]:
    """Return the Python types of the variables `params` and `state`."""
    hints = type_hints(function.function)
    params = {
        name: annotated_type(hints[name]) if name in hints else value_type(param.default)
        for name, param in function.params.items()
    }
    state = function.keys.get("state")
    return {"params": record(params), "state": ANY if state is None else _form_type(state.value)}


def _form_type(fields: Any) -> PythonType:
    """Return the type of a table of fields, each a class or a table with a `type` or a `default`."""
    field_types = {}
    for name, spec in fields.items() if isinstance(fields, Mapping) else ():
        keys = spec if isinstance(spec, Mapping) else {"type": spec}
        field_types[str(name)] = _spec_type(keys["type"]) if "type" in keys else value_type(keys.get("default"))
    return record(field_types)


def _spec_type(spec: Any) -> PythonType:
    if isinstance(spec, dict):
        return record({str(name): _spec_type(part) for name, part in spec.items()})
    return ANY if spec is None or isinstance(spec, Reference) else annotated_type(spec)


def declared_result(node: RecordedNode, *, is_item: bool = False) -> PythonType:
    """Return the Python type that `returns=` or the fields of a form give the result of a step."""
    keys = {key: option.value for key, option in node.keys.items()} | {
        key.rstrip("_"): value for key, value in node.kwargs.items()
    }
    if node.inner is not None and "returns" not in keys:
        parts = {inner.name: declared_result(inner) for inner in node.inner.nodes}
        type_ = record(parts)
    else:
        type_ = (
            _form_type(keys["fields"]) if node.kind == "wait" and "fields" in keys else _spec_type(keys.get("returns"))
        )
    return type_ if is_item or MAPPING.isdisjoint(keys) else generic("list", type_)
