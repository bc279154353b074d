"""Descriptions of tabular values. They contain no data, so they need no redaction."""

from __future__ import annotations

from graft.plan.tags import Body


def shape_fields(rows: int, columns: int | None = None) -> Body:
    """Return the `summary` and `length` of the tag for a table, or for a single column."""
    counts = {"value": rows} if columns is None else {"row": rows, "column": columns}
    summary = ", ".join(f"{count:,} {noun}{'s' * (count != 1)}" for noun, count in counts.items())
    return {"summary": summary, "length": rows}
