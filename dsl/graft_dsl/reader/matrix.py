"""Compile-time expansion of `matrix` to a `for_each` over the Cartesian product.

::

    matrix = { py = ["3.11", "3.12"], os = ["linux", "mac"], exclude = [{ py = "3.11", os = "mac" }] }
"""

from __future__ import annotations

import json
from itertools import product
from math import prod
from typing import Any, Final

from graft_dsl.declarations import Expr
from graft_dsl.diagnostics import At
from graft_dsl.grammar.names import name_problem, sanitize_name
from graft_dsl.grammar.shapes import Anything, ListOf, Matrix, describe_shape
from graft_dsl.reader.values import INVALID, ValueReader, describe_value
from graft_dsl.suggest import format_names, quoted

MAX_COMBINATIONS: Final = 1000
MAX_KEY: Final = 100  # maximum length of an item key
CHOICES: Final = ("exclude", "add")

Combination = dict[str, Expr]


def read_matrix(values: ValueReader, value: Any, at: At) -> Expr | None:
    """Return the list of combinations, or None after reporting an error."""
    if not isinstance(value, dict):
        values.report_wrong_type(Matrix(), value, at)
        return None
    axes = {name: _read_axis(values, name, axis, (*at, name)) for name, axis in value.items() if name not in CHOICES}
    if INVALID in axes.values():
        return None
    count = prod(map(len, axes.values()))
    if not axes:
        values.report.error("GR019", "`matrix` has no list of values", at, expected=describe_shape(Matrix()))
        return None
    if count > MAX_COMBINATIONS:  # before `exclude`, since the whole product is built first
        values.report.error(
            "GR014", f"the matrix has {count:,} combinations", at, part="key", expected=f"at most {MAX_COMBINATIONS:,}"
        )
        return None
    rows: list[Combination] = [dict(zip(axes, row, strict=True)) for row in product(*axes.values())]
    for entry_at, entry in _read_entries(values, axes, value.get("exclude", []), (*at, "exclude")):
        remaining = [row for row in rows if not _matches(entry, row)]
        if len(remaining) == len(rows):
            _warn_ineffective(values, "this exclusion matches no combination", entry_at)
        rows = remaining
    # `add` comes after `exclude`, so that it can restore one of the combinations that an exclusion matches.
    for entry_at, entry in _read_entries(values, axes, value.get("add", []), (*at, "add")):
        if missing := [name for name in axes if name not in entry]:
            values.report.error("GR019", f"the combination is missing {format_names(missing, 'and')}", entry_at)
        elif any(_matches(entry, row) for row in rows):
            _warn_ineffective(values, "duplicate combination", entry_at)
        else:
            rows.append({name: entry[name] for name in axes})
    if not rows:
        if not values.report.errors:  # Otherwise the cause may be an entry of `add` that was rejected.
            values.report.error("GR019", "`exclude` leaves no combination", (*at, "exclude"), part="key")
        return None
    items: Expr = values.gather([values.gather(dict(row), at) for row in rows], at)
    return items


def _read_axis(values: ValueReader, name: str, value: Any, at: At) -> Any:
    """Read the values of one axis."""
    if problem := name_problem(name):
        values.report.error(
            "GR017",
            f"invalid matrix axis: {quoted(name)} {problem}",
            at,
            part="key",
            suggestion=f"try `{sanitize_name(name, 'item')}`",
        )
        return INVALID
    if isinstance(value, str) and "${" in value:
        values.report.error(
            "GR026",
            f"{quoted(values.format_key(at))} must be a literal list: a matrix is expanded at compile time",
            at,
            suggestion=f"use `for_each` for computed lists: `[{{'{name}': value}} for value in …]`",
        )
        return INVALID
    if value == []:
        values.report.error(
            "GR012", f"{quoted(values.format_key(at))} is an empty list", at, expected="at least one value"
        )
        return INVALID
    if not isinstance(value, list):
        single = type(value) in (int, float, str)
        return values.report_wrong_type(
            ListOf(Anything()), value, at, f"{name} = [{json.dumps(value)}]" if single else None
        )
    entries = [values.read(Anything(), item, (*at, i)) for i, item in enumerate(value)]
    return INVALID if INVALID in entries else entries


def _read_entries(values: ValueReader, axes: dict[str, Any], value: Any, at: At) -> list[tuple[At, Combination]]:
    """Read the valid entries of `exclude` or `add`."""
    if not isinstance(value, list):
        values.report_wrong_type(Matrix(), value, at)
        return []
    entries = []
    for i, table in enumerate(value):
        entry_at = (*at, i)
        if not isinstance(table, dict) or not table:
            values.report.error(
                "GR012",
                "invalid combination",
                entry_at,
                expected=f"a table of {format_names(axes, 'and')}",
                got=describe_value(table),
            )
            continue
        for name in table.keys() - axes.keys():
            values.report_unknown_key(name, axes, (*entry_at, name), "in the matrix")
        read = {name: values.read(Anything(), item, (*entry_at, name)) for name, item in table.items() if name in axes}
        if len(read) == len(table) and INVALID not in read.values():
            entries.append((entry_at, read))
    return entries


def _matches(pattern: Combination, row: Combination) -> bool:
    return all(_same(item, row[name]) for name, item in pattern.items())


def _same(one: Expr, other: Expr) -> bool:
    """Compare strictly, so that 1, 1.0 and true all differ."""
    return repr(one.tree) == repr(other.tree)


def _warn_ineffective(values: ValueReader, message: str, at: At) -> None:
    values.report.warning("GR212", message, at, suggestion="remove it")


def key_of(items: Expr, name: str) -> str | None:
    """Return an `each_key` template that joins the values, or None unless the keys are short and unique."""
    rows: list[Any] = [row.items for row in items.items]  # type: ignore[union-attr]
    if not all(value.constant for row in rows for value in row.values()):
        return None
    texts = {",".join(str(value.tree[1]) for value in row.values()) for row in rows}
    if len(texts) < len(rows) or any(not text or len(text) > MAX_KEY for text in texts):
        return None
    return ",".join(f"${{ str({name}.{axis}) }}" for axis in rows[0])
