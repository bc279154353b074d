"""Find the length of a run-time tuple from annotations, so that a flow function can unpack it."""

from __future__ import annotations

import inspect
import typing

from graft.expressions import Tree
from graft.plan.python_types import ANY, PythonType, annotated_type, generic, part_type, record
from graft.utilities.type_hints import type_hints
from graft_dsl.declarations import MAPPING
from graft_dsl.python.casts import without_cast
from graft_dsl.python.declared_types import declared_result, declared_types
from graft_dsl.python.recording import (
    NodeField,
    RecordedBlock,
    RecordedNode,
    Recording,
    ScopedName,
    field_of,
    recording,
)
from graft_dsl.python.references import Reference, fn, mentions, tree_of
from graft_dsl.python.steps import Planned, is_table


def unpack(tree: Tree, *, is_assignment: bool) -> list[Reference] | None:
    """Return the items of `tree`, or None unless it is declared as a tuple of a fixed length."""
    flow, value = recording.get(), Reference(tree)
    reads_item = mentions(value, "item")
    if flow is None or (reads_item and not is_assignment):  # `*item` may belong to a map that is not declared yet
        return None
    members = _type_of(tree, flow, flow.block).members
    lengths = {len(member.args) if member.name in ("tuple", "namedtuple") else None for member in members}
    if len(lengths) != 1 or (length := lengths.pop()) is None:
        return None
    if reads_item:  # a nested map would shadow it
        value = field_of(flow.add("value", value, None, "unpacked"), "out")
    return [fn.unpack(value, length)[position] for position in range(length)]


def step_of(value: object) -> RecordedNode | None:
    """Return the step that `value` is, or was unpacked from: unpacking leaves no other variable for the step."""
    if isinstance(value, Planned):
        return value._node
    match value._tree if isinstance(value, Reference) else None:
        case ("index", ("call", "unpack", (tree, _), _), _):
            match without_cast(tree):
                case ("var", NodeField(node)) | ("attr", ("var", NodeField(node)), "result"):
                    return node
            return step_of(Reference(tree))
    return None


def _type_of(tree: Tree, flow: Recording, block: RecordedBlock) -> PythonType:
    match without_cast(tree):
        case ("var", NodeField(node, "out")):
            return _result_type(node, flow)
        case ("var", str(name)):
            return declared_types(flow.flow).get(name) or _item_type(name, flow, block)
        case ("call", "unpack", (inner, _), _):
            return _type_of(inner, flow, block)
        case ("dict", *pairs):
            return record({str(key[1]): _type_of(value, flow, block) for key, value in pairs})
        case ("attr", inner, key) | ("index", inner, ("const", str() | int() as key)):
            return part_type(_type_of(inner, flow, block), key)
        case ("index", inner, _):
            return part_type(_type_of(inner, flow, block))
        case ("list", *items):
            return generic("tuple", *(_type_of(item, flow, block) for item in items))
    return ANY


def _item_type(name: str, flow: Recording, block: RecordedBlock) -> PythonType:
    """Return the item type of the innermost mapped scope that binds `name`."""
    block = name.block if isinstance(name, ScopedName) else block
    while (scope := block.owner) is not None:
        keys, block = {key.rstrip("_"): value for key, value in scope.kwargs.items()}, scope.block
        if not MAPPING.isdisjoint(keys) and keys.get("as", "item") == name:
            return part_type(_type_of(tree_of(keys["for_each"]), flow, block)) if "for_each" in keys else ANY
    return ANY


def _result_type(node: RecordedNode, flow: Recording) -> PythonType:
    type_ = declared_result(node, is_item=True)
    if type_ == ANY and node.kind == "python":
        function = node.payload.function
        function = getattr(function, "execute", object) if inspect.isclass(function) else function
        hint = type_hints(function).get("return", object)
        is_wrapped = getattr(typing.get_origin(hint), "__name__", "") == "NodeResult"
        type_ = annotated_type(typing.get_args(hint)[0] if is_wrapped else hint)
    elif type_ == ANY and node.kind == "value":
        type_ = _type_of(tree_of(node.payload), flow, node.block)
    elif isinstance(inner := node.payload, Recording):
        outputs = (inner.result or {}) if is_table(inner.result) else {"result": inner.result}
        type_ = record({name: _type_of(tree_of(value), inner, inner.root) for name, value in outputs.items()})
    is_mapped = any(key.rstrip("_") in MAPPING for key in (*node.keys, *node.kwargs))
    return generic("list", type_) if is_mapped else type_
