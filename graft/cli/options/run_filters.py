"""The filters that `graft runs` and `graft cancel` share."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import click

from graft.api.run_query import RunQuery
from graft.cli.options.times import parse_when
from graft.platform.wall_clock import now_ms
from graft.use_cases.analysis.run_filter import combine_filters, parse_filter, time_range_filter
from graft.use_cases.flows.loading import flow_name

F = TypeVar("F", bound=Callable[..., Any])


def filter_options(command: F) -> F:
    """Add --where, --search, --since and --until."""
    options = (
        click.option(
            "--where",
            metavar="EXPR",
            help="Only runs for which EXPR is true: \"status == 'waiting' and params.env == 'prod'\".",
        ),
        click.option(
            "--search",
            metavar="TEXT",
            help="Only runs whose id, flow name, parameters, labels or errors contain every word of TEXT.",
        ),
        click.option(
            "--since",
            metavar="WHEN",
            help="Only runs that started since a duration ago (12h) or a timestamp (2026-01-31).",
        ),
        click.option("--until", metavar="WHEN", help="Only runs that started before WHEN."),
    )
    for option in reversed(options):
        command = option(command)
    return command


def build_query(
    flow: str | None,
    where: str | None,
    search: str | None,
    since: str | None,
    until: str | None,
    *,
    hooks: bool,
    live: bool,
) -> RunQuery:
    """Convert the filters of a command line to a query. Raises UsageError."""
    name = "" if flow is None else flow_name(flow)
    started = time_range_filter(parse_when("--since", since, now_ms()), parse_when("--until", until, now_ms()))
    expression = combine_filters(started, None if where is None else parse_filter(where))
    return RunQuery(name=name, hooks=hooks, where=expression, search=search or "", live=live)
