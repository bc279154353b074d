"""Styled text: status symbols and colours, and errors with their causes.

A line is a list of spans. The live view passes them to Rich and other output renders them directly, so both look the
same.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property

from graft.api.json_records import walk_steps
from graft.api.runs import StepView
from graft.cli.render.terminal import Paint, out
from graft.engine.driver.state.reason_formatting import display_title
from graft.formatting import status_label
from graft.ids import LOCAL_MEMBER
from graft.plan import ErrorRecord
from graft.statuses import STATUSES
from graft.use_cases.explanations.failures import error_title
from graft.utilities.safe_text import one_line, plain_text

Span = tuple[str, str]
"""(text, style), where the style is a key of `terminal.CODES` or ""."""

STYLES: dict[str, str] = {
    "pending": "dim",
    "ready": "dim",
    "queued": "dim",
    "running": "cyan",
    "cancelling": "yellow",
    "backing_off": "yellow",
    "waiting": "yellow",
    "uncertain": "magenta",
    "succeeded": "green",
    "failed": "red",
    "skipped": "dim",
    "cancelled": "yellow",
    "timed_out": "red",
}


def symbol(status: str, *, unicode: bool = True) -> str:
    facts = STATUSES.get(status)
    return "?" if facts is None else facts.symbol if unicode else facts.plain


def style(status: str) -> str:
    return STYLES.get(status, "")


def display_status(condition: str) -> str:
    """Return the status that determines a run's symbol and colour. Suspended runs are shown as waiting."""
    return condition if condition in STATUSES else "waiting"


def member_suffix(member: str) -> str:
    """Return `on MEMBER`, or "" for the embedded engine."""
    return f"on {member}" if member and member != LOCAL_MEMBER else ""


def paint_line(spans: Iterable[Span], paint: Paint) -> str:
    if not paint.on:
        return one_line("".join([text for text, _ in spans]))
    return "".join(paint(one_line(text), *style.split()) for text, style in spans)


DETAIL_LINES = 200  # truncates the tracebacks of deep recursion


class ErrorReport:
    """The shared context of a run's errors: the names of its map items, and the details already shown."""

    def __init__(self, steps: tuple[StepView, ...] = ()) -> None:
        self._steps = steps
        self._first_paths: dict[tuple[str, ...], str] = {}

    @cached_property
    def _items(self) -> dict[str, str]:
        return {step.path: step.item for step in walk_steps(self._steps) if step.item}

    def name_of(self, path: str) -> str:
        """Return a step's path, followed by the name of the map item that it is or belongs to."""
        item_path = path[: path.rfind("]") + 1]
        return f"{path} {self._items.get(item_path, '')}".rstrip()

    def repetition(self, path: str, kind: str, lines: Sequence[str]) -> list[Span]:
        """Return the line to show instead of `lines` if another step has shown them. Otherwise, record them."""
        if not path or not lines:
            return []
        first = self._first_paths.setdefault(tuple(lines), path)
        if first == path:
            return []
        return [(f"    same {kind} as {self.name_of(first)}", "dim")]


def error_lines(error: ErrorRecord, report: ErrorReport | None = None, *, named: bool = True) -> Iterator[list[Span]]:
    """Render an error with its detail and nested causes. `named` prefixes the path of the failed step."""
    report = report or ErrorReport()
    head: list[Span] = []
    if named and error.node:
        head += [(report.name_of(error.node), "bold"), ("  ", "")]
    head.append((display_title(error.type, error_title(error)), "red"))
    if error.attempt > 1:
        head.append((f"  (attempt {error.attempt})", "dim"))
    yield head
    detail = plain_text(error.detail).strip("\n").splitlines() if error.detail != error.title else []
    if repetition := report.repetition(error.node, "details", detail):
        yield repetition
        detail = []
    if len(detail) > DETAIL_LINES:
        yield [(f"    … {len(detail) - DETAIL_LINES} lines omitted; see `graft show --json`", "dim")]
    for line in detail[-DETAIL_LINES:]:
        yield [("    " + line, "dim")]
    for cause in error.cause:
        for number, spans in enumerate(error_lines(cause, report)):
            yield [("    " if number else "  └ ", "dim"), *spans]


def status_counts(counts: Sequence[tuple[str, int]]) -> list[Span]:
    """Render non-zero status counts in order of importance: `1 failed, 3 running, 12 succeeded`."""
    order = {status: at for at, status in enumerate(STATUSES)}
    present = sorted((pair for pair in counts if pair[1]), key=lambda pair: order.get(pair[0], len(order)))
    spans: list[Span] = []
    for status, number in present:
        spans += [(", ", "") if spans else ("", ""), (f"{number} {status_label(status)}", style(status))]
    return [span for span in spans if span[0]]


def print_lines(lines: Iterable[Iterable[Span]]) -> None:
    """Print styled lines to standard output."""
    paint = Paint.of(sys.stdout)
    for line in lines:
        out(paint_line(line, paint).rstrip())
