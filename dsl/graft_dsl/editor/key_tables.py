"""Lookup of the allowed keys and shapes by key path."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from attrs import frozen

from graft_dsl.grammar.keys import MODIFIERS, PARAM, TASKS, TOP_LEVEL_KEYS, is_inner_key, keys_of
from graft_dsl.grammar.shapes import AttachedNode, Fields, Form, KeySpec, ListOf, Nodes, Shape, TableOf, Templates
from graft_dsl.kinds import KINDS


@frozen
class KeyRow:
    """The documentation of a key."""

    name: str
    shape: Shape
    doc: str
    example: str = ""
    kinds: tuple[str, ...] = ()  # for a modifier, the kinds that accept it


@frozen
class _NodeTable:
    """A node's table. `is_inner` marks an attached node such as an `undo`."""

    is_inner: bool = False


_Table = Shape | _NodeTable | None


def rows_at(path: Sequence[str | int], present: Sequence[str] = ()) -> Mapping[str, KeyRow]:
    """Return all keys allowed in the table at `path`. `present` determines a node's kind."""
    names = tuple(path)
    if not names:
        return _rows(TOP_LEVEL_KEYS)
    if names[0] == "defaults":
        return _defaults(names[1:])
    return _rows_of(_table_at(names), present)


def shape_at(path: Sequence[str | int]) -> Shape | None:
    """Return the shape of the value at `path`."""
    table = _table_at(tuple(path))
    return None if isinstance(table, _NodeTable) else table


def _table_at(path: tuple[str | int, ...]) -> _Table:
    table: _Table = Fields(TOP_LEVEL_KEYS)
    for index, name in enumerate(path):
        if index == 1 and path[0] == "defaults":
            table = _NodeTable()
            if name in KINDS:
                continue
        table = _child(table, name)
    return table


def _child(table: _Table, name: str | int) -> _Table:
    match table:
        case Nodes() | Templates():
            return _NodeTable()
        case _NodeTable():
            row = _node_rows(table, ()).get(str(name))
            return None if row is None else row.shape
        case AttachedNode(own_keys):
            return _child(own_keys, name) or _child(_NodeTable(is_inner=True), name)
        case Form():
            return PARAM
        case TableOf(element):
            return element
        case ListOf(element):  # `[[schedules]]` refers to the list's last table
            return element if isinstance(name, int) else _child(element, name)
        case Fields(keys) if name in keys:
            return keys[str(name)].shape
    return None


def _rows_of(table: _Table, present: Sequence[str]) -> Mapping[str, KeyRow]:
    match table:
        case _NodeTable():
            return _node_rows(table, present)
        case AttachedNode(own_keys):
            return {**_rows_of(own_keys, present), **_node_rows(_NodeTable(is_inner=True), present)}
        case Fields(keys) | ListOf(Fields(keys)):
            return _rows(keys)
    return {}


def _rows(keys: Mapping[str, KeySpec]) -> dict[str, KeyRow]:
    return {name: KeyRow(name, known.shape, known.doc) for name, known in keys.items()}


def _node_rows(table: _NodeTable, present: Sequence[str]) -> dict[str, KeyRow]:
    kind = next((key for key in present if key in KINDS), None)
    kinds = (kind,) if kind else TASKS if table.is_inner else tuple(KINDS)
    rows = {name: KeyRow(name, KINDS[name].shape, KINDS[name].doc, KINDS[name].example) for name in kinds}
    for name in keys_of(kind) if kind else MODIFIERS:
        if not table.is_inner or any(is_inner_key(task, name) for task in ([kind] if kind else TASKS)):
            rows[name] = _modifier(name)
    return rows


def _modifier(name: str) -> KeyRow:
    row = MODIFIERS[name]
    return KeyRow(name, row.shape, row.doc, row.example, row.kinds)


def _defaults(rest: tuple[str | int, ...]) -> dict[str, KeyRow]:
    """Return the keys allowed in `[defaults]` or `[defaults.KIND]`."""
    if len(rest) > 1:
        return {}
    kind = str(rest[0]) if rest else None
    own = {kind: KeyRow(kind, KINDS[kind].shape, f"modifiers for every `{kind}` node") for kind in TASKS if not rest}
    names = [
        modifier.name
        for modifier in MODIFIERS.values()
        if modifier.default == "every" or (kind and modifier.default == "kind")
    ]
    return own | {name: _modifier(name) for name in names if kind is None or (kind in KINDS and name in keys_of(kind))}
