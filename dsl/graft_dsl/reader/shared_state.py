"""The reader for `[state]`: fields shared by the steps of a run."""

from __future__ import annotations

from typing import Any

import msgspec

from graft.expressions.trees import NODE_FIELDS
from graft.plan.state import REDUCERS, StateField
from graft.plan.types import convert, head, infer, optional, render_type, required
from graft_dsl.declarations import FlowDecl
from graft_dsl.diagnostics import At
from graft_dsl.grammar.keys import STATE_FIELD, TOP_LEVEL_KEYS
from graft_dsl.grammar.names import name_problem
from graft_dsl.reader.values import INVALID, ValueReader
from graft_dsl.suggest import quoted, with_article


def read_state(values: ValueReader, flow: FlowDecl, value: Any) -> None:
    if not isinstance(value, dict):
        values.report_wrong_type(TOP_LEVEL_KEYS["state"].shape, value, ("state",), "[state]")
        return
    for name, table in value.items():
        at = ("state", name)
        problem = f"is reserved, because every node has `.{name}`" if name in NODE_FIELDS else name_problem(name)
        if problem is not None:
            values.report.error("GR017", f"invalid name for a field: {quoted(name)} {problem}", at, part="key")
            continue
        values.key, values.leaves = "state", []
        read = values.read(STATE_FIELD, table, at)
        if values.leaves:
            values.report.error("GR026", "a field's default must be a constant", (*at, "default"))
        elif read is not INVALID and (type_ := _type(values, read, table, at)) is not None:
            field = _field(values, name, type_, read.get("reduce", "replace"), table, at)
            if field is not None:
                flow.state[name] = field
    values.leaves = []


def _type(values: ValueReader, read: dict[str, Any], table: dict[str, Any], at: At) -> Any:
    """Return the declared or inferred type, or None after reporting an error."""
    if "type" in read:
        return read["type"]
    if "default" in read and "type" not in table:
        return infer(convert("any", table["default"]))
    if "type" not in table and "default" not in table:
        hint = 'type = "int"'
        values.report.error("GR019", f"the field {quoted(at[-1])} has no type", at, part="key", suggestion=hint)
    return None


def _field(values: ValueReader, name: str, type_: Any, reduce: str, table: dict[str, Any], at: At) -> StateField | None:
    reducer = REDUCERS[reduce]
    if reducer.heads and head(required(type_)) not in reducer.heads:
        expected = " or ".join(sorted(kind for kind in reducer.heads if kind != "any"))
        got = render_type(type_)
        message = f'`reduce = "{reduce}"` does not apply to {with_article(got)}'
        values.report.error("GR303", message, (*at, "reduce"), expected=expected, got=got)
        return None
    if "default" in table:
        try:
            default = convert(type_, table["default"])
        except ValueError as error:
            message = f"invalid default for {quoted(name)}: {error}"
            values.report.error("GR501", message, (*at, "default"), expected=render_type(type_))
            return None
        return StateField(name, type_, reduce, msgspec.json.encode(default).decode())
    start = "[]" if reduce == "merge" and head(required(type_)) == "list" else reducer.start
    return StateField(name, optional(type_) if start == "null" else type_, reduce, start)
