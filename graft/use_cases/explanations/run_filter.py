"""Filters and sort orders for runs. A filter is a flow-language expression over their fields, as in `--where EXPR`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, Literal

from graft.api.run_query import FIELDS, combine_filters, comparison
from graft.api.runs import InboxItem, RunSummary
from graft.api.timestamps import iso
from graft.errors import UsageError
from graft.plan.named_queues import check_queue
from graft.statuses import APPROVAL

MAX_REASONS = 3  # waiting steps to list per run

RunOrder = Literal["newest", "oldest", "longest", "shortest"]
"""The orders of a list of runs. Only `newest` is the stored order, so the others read every match."""

_SORT_VALUES: Final[dict[RunOrder, Callable[[RunSummary, int], int]]] = {
    "oldest": lambda run, now: run.started_at,
    "longest": lambda run, now: -run.took_ms(now),
    "shortest": lambda run, now: run.took_ms(now),
}


def sort_key(order: RunOrder, now: int, run: RunSummary) -> tuple[int, str]:
    """Return a run's unique position in an order other than `newest`. `now` is Unix time in milliseconds."""
    return _SORT_VALUES[order](run, now), run.run_id


def time_range_filter(since: int | None, until: int | None) -> Any:
    """Return a filter for the runs that started in `[since, until)`, in Unix milliseconds. Raises UsageError."""
    if since is not None and until is not None and since > until:
        raise UsageError("the time range ends before it starts")

    def bound(operator: str, timestamp: int | None) -> Any:
        return (
            None if timestamp is None else ("compare", ("var", "started_at"), ((operator, ("const", iso(timestamp))),))
        )

    return combine_filters(bound(">=", since), bound("<", until))


def ended_before_filter(timestamp: int | None) -> Any:
    """Return a filter for the runs that finished before a time in Unix milliseconds."""
    if timestamp is None:
        return None
    return ("and", comparison("ended_at", "!=", ""), comparison("ended_at", "<", iso(timestamp) or ""))


def queue_and_error_filter(queues: Sequence[str], error_types: Sequence[str]) -> Any:
    """Return a filter for the runs in any of the queues that have any of the types of error. Raises UsageError."""
    for queue in queues:
        check_queue(queue)
    in_queue = _any_of(("var", "queue"), queues)
    has_error = _any_of(("attr", ("var", "error"), "type"), error_types)
    return combine_filters(in_queue, has_error)


def _any_of(field: Any, values: Sequence[str]) -> Any:
    """Return a filter for a field that has one of the values, or None if there are none."""
    constants = [("const", value) for value in values]
    if not constants:
        return None
    if len(constants) == 1:
        # Only an equality can use the search index.
        return ("compare", field, (("==", constants[0]),))
    return ("compare", field, (("in", ("list", *constants)),))


def parse_filter(text: str) -> Any:
    """Parse and type-check a filter expression. Raises UsageError."""
    from graft_dsl.expressions import ExpressionScope, check, parse_expression

    parsed = parse_expression(text)
    scope = ExpressionScope(types={name: type_ for name, (type_, _, _) in FIELDS.items()})
    problems = [*parsed.problems, *(() if parsed.problems else check(parsed, scope, "bool").problems)]
    if problems:
        raise UsageError("--where: " + _format_problem(text, problems[0]), hint=f"fields: {', '.join(FIELDS)}")
    return parsed.tree


def blocked_runs_filter(also: Iterable[str]) -> Any:
    """Return a filter that matches blocked and paused runs, and the given run ids."""
    is_named = ("compare", ("var", "id"), (("in", ("list", *(("const", run_id) for run_id in also))),))
    return (
        "or",
        ("compare", ("var", "status"), (("in", ("list", ("const", "waiting"), ("const", "paused"))),)),
        is_named,
    )


def _format_problem(text: str, problem: Any) -> str:
    """Format a problem with the expression and carets under the offending part."""
    message: str = problem.message
    if problem.suggestion:
        message += f" ({problem.suggestion})"
    if "\n" in text:
        return message
    return f"{message}\n  {text}\n  {' ' * problem.start}{'^' * max(1, problem.end - problem.start)}"


def waiting_reasons(inbox: Iterable[InboxItem]) -> dict[str, str]:
    """Describe what each run waits for, its pause first. A summary names steps only if the whole run is blocked."""
    by_run: dict[str, list[str]] = {}
    for item in inbox:
        if item.is_notice or item.kind == "late":
            continue
        if not item.path:
            by_run.setdefault(item.run_id, []).insert(0, item.ask)
        elif item.run_id and item.kind != "signal":
            what = (APPROVAL if item.kind == "approval" else "") + item.ask.partition("\n")[0]
            by_run.setdefault(item.run_id, []).append(f"{item.path}: {what}")
    return {run: "; ".join(reasons[:MAX_REASONS]) for run, reasons in by_run.items()}
