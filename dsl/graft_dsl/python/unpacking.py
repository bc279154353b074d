"""Find the length of a run-time tuple from annotations, so that a flow function can unpack it."""

from __future__ import annotations

import inspect
import typing

from graft.expressions import Tree
from graft.plan.python_classes import annotated_type
from graft.plan.python_types import ANY, PythonType, generic, part_type, record
from graft_dsl.declarations import MAPPING
from graft_dsl.python.casts import without_cast
from graft_dsl.python.declared_types import declared_result, declared_types, resolved_hints
from graft_dsl.python.recording import NodeField, RecordedNode, Recording, recording
from graft_dsl.python.references import tree_of
from graft_dsl.python.steps import is_table


def tuple_length(tree: Tree) -> int | None:
    """Return the number of items of `tree`, or None unless it is declared as a tuple of a fixed length."""
    flow = recording.get()
    members = () if flow is None else _type_of(tree, flow).members
    lengths = {len(member.args) if member.name in ("tuple", "namedtuple") else None for member in members}
    return lengths.pop() if len(lengths) == 1 else None


def _type_of(tree: Tree, flow: Recording) -> PythonType:
    match without_cast(tree):
        case ("var", NodeField(node, "out")):
            return _result_type(node, flow)
        case ("var", str(name)):
            return declared_types(flow.flow).get(name, ANY)
        case ("attr", inner, key) | ("index", inner, ("const", str() | int() as key)):
            return part_type(_type_of(inner, flow), key)
        case ("index", inner, _):
            return part_type(_type_of(inner, flow))
        case ("list", *items):
            return generic("tuple", *(_type_of(item, flow) for item in items))
    return ANY


def _result_type(node: RecordedNode, flow: Recording) -> PythonType:
    type_ = declared_result(node, is_item=True)
    if type_ == ANY and node.kind == "python":
        function = node.payload.function
        function = getattr(function, "execute", object) if inspect.isclass(function) else function
        hint = resolved_hints(function).get("return", object) if hasattr(function, "__annotations__") else object
        is_wrapped = getattr(typing.get_origin(hint), "__name__", "") == "NodeResult"
        type_ = annotated_type(typing.get_args(hint)[0] if is_wrapped else hint)
    elif type_ == ANY and node.kind == "value":
        type_ = _type_of(tree_of(node.payload), flow)
    elif isinstance(inner := node.payload, Recording):
        outputs = (inner.result or {}) if is_table(inner.result) else {"result": inner.result}
        type_ = record({name: _type_of(tree_of(value), inner) for name, value in outputs.items()})
    is_mapped = any(key.rstrip("_") in MAPPING for key in (*node.keys, *node.kwargs))
    return generic("list", type_) if is_mapped else type_
