"""Completion of keys, values and expressions."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from typing import Literal

from attrs import frozen

from graft.expressions.functions import FUNCTIONS
from graft.expressions.trees import node_text
from graft.plan.error_types import FAMILIES, PLAIN
from graft.plan.types import render_type
from graft_dsl.declarations import FlowDecl
from graft_dsl.editor.cursor import Cursor, find_cursor
from graft_dsl.editor.key_tables import rows_at, shape_at
from graft_dsl.editor.scopes import FIELD_DOCS, EditorScope, scope_at
from graft_dsl.grammar.shapes import (
    Anything,
    Argv,
    Bool,
    Condition,
    DatetimeTemplate,
    DurationTemplate,
    ErrorType,
    FilePath,
    IntegerTemplate,
    Items,
    ListOf,
    Name,
    OneOf,
    PoolUnits,
    RateTemplate,
    Shape,
    TemplateText,
    describe_shape,
)

CompletionKind = Literal["key", "value", "node", "function", "field", "variable"]
_CHAIN = re.compile(r"(?P<base>(?:nodes\[['\"][^'\"]*['\"]\]|[A-Za-z_]\w*)(?:\.\w+|\[[^\[\]]*\])*)\.(?P<word>\w*)$")
_WORD = re.compile(r"\w*$")
_BARE = (Condition, Items)
_TEMPLATES = (DurationTemplate, DatetimeTemplate, IntegerTemplate, RateTemplate)
_COMPUTED = (TemplateText, Anything, Argv, FilePath, *_TEMPLATES, *_BARE)


@frozen
class Completion:
    """A completion item. `insert` replaces the `replaced` characters before the cursor."""

    label: str
    kind: CompletionKind
    insert: str
    replaced: int = 0
    detail: str = ""
    doc: str = ""


def completions(text: str, offset: int, flow: FlowDecl | None) -> list[Completion]:
    """Return the completions at `offset`, using names and types from the last parsable `flow`."""
    cursor = find_cursor(text, offset)
    if cursor.is_key:
        return list(_keys(cursor, flow))
    shape = shape_at(cursor.path)
    if shape is None:
        return []
    expression = _expression(cursor.text, shape)
    if expression is not None:
        return [] if flow is None else list(_in_expression(expression, scope_at(flow, cursor.path)))
    return list(_values(cursor, shape, flow))


def _keys(cursor: Cursor, flow: FlowDecl | None) -> Iterator[Completion]:
    suffix = "" if cursor.is_header else " = "
    size = len(cursor.word)
    if isinstance(shape_at(cursor.path), PoolUnits) and flow is not None:
        yield from (Completion(name, "key", name + suffix, size, "a pool") for name in flow.pools)
    for name, row in rows_at(cursor.path, cursor.present).items():
        if name not in cursor.present or cursor.is_header:
            yield Completion(name, "key", name + suffix, size, describe_shape(row.shape), row.doc)


def _expression(text: str | None, shape: Shape) -> str | None:
    """Return the part of the expression before the cursor, or None outside an expression."""
    if text is None:
        return None
    start = text.rfind("${")
    if start > text.rfind("}") and (isinstance(shape, _COMPUTED) or getattr(shape, "or_template", False)):
        return text[start + 2 :]
    return text if isinstance(shape, _BARE) and start < 0 else None


def _in_expression(before: str, scope: EditorScope) -> Iterator[Completion]:
    chain = _CHAIN.search(before)
    if chain is not None:
        for name, type_ in scope.fields_of(chain["base"]):
            doc = FIELD_DOCS.get(name, "") if scope.find_node(chain["base"]) else ""
            yield Completion(name, "field", name, len(chain["word"]), render_type(type_), doc)
        return
    word = _WORD.search(before)
    size = len(word[0]) if word else 0
    for node in scope.nodes():
        yield Completion(node.name, "node", node_text(node.name), size, node.kind, str(node.written.get("doc", "")))
    for name in scope.variables():
        yield Completion(name, "variable", name, size)
    for function in FUNCTIONS.values():
        yield Completion(function.name, "function", f"{function.name}(", size, function.signature, function.doc)


def _values(cursor: Cursor, shape: Shape, flow: FlowDecl | None) -> Iterator[Completion]:
    """Complete enumerable values, adding quotes and brackets as needed."""
    is_listed = isinstance(shape, ListOf)
    element = shape.element if isinstance(shape, ListOf) else shape
    kind: CompletionKind = "node" if isinstance(element, Name) else "value"
    for value in _choices(element, cursor, flow):
        insert = value
        if cursor.text is None and not isinstance(element, Bool):
            insert = f"[{json.dumps(value)}]" if is_listed else json.dumps(value)
        yield Completion(value, kind, insert, len(cursor.word if cursor.text is None else cursor.text))


def _choices(shape: Shape, cursor: Cursor, flow: FlowDecl | None) -> Iterable[str]:
    match shape:
        case OneOf(values):
            return values
        case Bool():
            return ("true", "false")
        case ErrorType():
            custom = flow.own_types() if flow is not None else ()
            return ("*", *PLAIN, *(family.example for family in FAMILIES.values()), *sorted(custom))
        case Name("node") if flow is not None:
            scope = scope_at(flow, cursor.path)
            return [name for name in (*scope.block.nodes, *scope.block.finals) if scope.node != scope.block.find(name)]
    return ()
