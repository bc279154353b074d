"""Plain-text tables."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence

from graft.cli.render.styles import Span, print_lines
from graft.cli.render.terminal import width
from graft.utilities.safe_text import truncate

GAP = "  "


def table(
    head: Sequence[str], rows: Sequence[Sequence[Span]], columns: int, *, shrink_column: int
) -> Iterator[list[Span]]:
    """Render a table, truncating `shrink_column` to fit within `columns` characters."""
    widths = [max(len(title), *(len(row[at][0]) for row in rows), 0) for at, title in enumerate(head)]
    over = sum(widths) + len(GAP) * (len(head) - 1) - columns
    if over > 0:
        widths[shrink_column] = max(len(head[shrink_column]), 8, widths[shrink_column] - over)
    yield _line([(title, "dim") for title in head], widths)
    for row in rows:
        yield _line(row, widths)


def _line(cells: Sequence[Span], widths: Sequence[int]) -> list[Span]:
    spans: list[Span] = []
    for at, ((text, style), size) in enumerate(zip(cells, widths, strict=True)):
        text = truncate(text, size)
        last = at == len(cells) - 1
        spans += [(text, style), ("" if last else " " * (size - len(text)) + GAP, "")]
    return [span for span in spans if span[0]]


def print_table(head: Sequence[str], rows: Sequence[Sequence[Span]], *, shrink_column: int) -> None:
    print_lines(table(head, rows, width(sys.stdout), shrink_column=shrink_column))
