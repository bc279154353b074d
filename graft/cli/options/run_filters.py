"""The filters that `graft runs` shares with the commands that act on many runs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Any

import click
from attrs import asdict, fields_dict, frozen

from graft.api.run_query import RunQuery, combine_filters, comparison, ran_on_filter
from graft.cli.options.location import add_options
from graft.cli.options.runs import Utf8String
from graft.cli.options.times import parse_when
from graft.cli.render.terminal import warn
from graft.errors import UsageError
from graft.platform.wall_clock import now_ms
from graft.use_cases.explanations.run_filter import (
    ended_before_filter,
    parse_filter,
    queue_and_error_filter,
    time_range_filter,
)
from graft.use_cases.flows.loading import flow_name

Callback = Callable[..., Any]


@frozen
class Filters:
    """The filters of a command line, named after their options. Those that are not given are None or empty."""

    flow: str | None = None
    queue: tuple[str, ...] = ()
    tenant: tuple[str, ...] = ()
    error_type: tuple[str, ...] = ()
    ran_on: str | None = None
    where: str | None = None
    search: str | None = None
    since: str | None = None
    until: str | None = None
    ended_before: str | None = None

    @property
    def given(self) -> dict[str, Sequence[str]]:
        """The values by option."""
        given: dict[str, Sequence[str]] = {}
        for name, value in asdict(self).items():
            if values := (value,) if isinstance(value, str) else value:
                given[f"--{name.replace('_', '-')}"] = values
        return given

    def query(self, *, hooks: bool, live: bool) -> RunQuery:
        """Convert the filters to a query. Raises UsageError."""
        now = now_ms()
        name = "" if self.flow is None else flow_name(self.flow)
        expression = time_range_filter(parse_when("--since", self.since, now), parse_when("--until", self.until, now))
        for condition in (
            ended_before_filter(parse_when("--ended-before", self.ended_before, now)),
            queue_and_error_filter(self.queue, self.error_type),
            comparison("tenant", "in", list(self.tenant)) if self.tenant else None,
            None if self.where is None else parse_filter(self.where),
            ran_on_filter(self.ran_on),  # This comes last, because it reads the run's steps.
        ):
            expression = combine_filters(expression, condition)
        return RunQuery(name=name, hooks=hooks, where=expression, search=self.search or "", live=live)


@frozen
class Selector:
    """The options with which a command selects many runs instead of naming them."""

    filters: Filters
    waiting: bool
    hooks: bool
    is_all: bool
    yes: bool

    @property
    def is_given(self) -> bool:
        """True if the options select runs."""
        return self.is_all or self.waiting or bool(self.filters.given)

    def is_bulk(self, *, has_runs: bool) -> bool:
        """Return whether the options select the runs. Raises UsageError unless either they or the arguments do."""
        if has_runs and (self.is_given or self.hooks):
            raise UsageError("specify either RUN or filters", hint="to select the runs of a flow, use --flow FLOW")
        if not (has_runs or self.is_given):
            raise UsageError("no runs selected", hint="pass RUN, a filter such as --flow or --where, or --all")
        return not has_runs


def reject_bulk_options(options: Mapping[str, object]) -> None:
    """Raise UsageError if a command that names its runs has any of these options, which are given with their values."""
    for option, value in options.items():
        if value:
            raise UsageError(f"{option} applies only to runs that are selected with filters", hint="omit it")


def _last_value(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> str | None:
    if not values:
        return None
    dropped = [value for value in dict.fromkeys(values) if value != values[-1]]
    if dropped and not ctx.resilient_parsing:
        ignored = ", ".join(f"`{value}`" for value in dropped)
        warn(f"{param.opts[0]} takes one value, so it uses `{values[-1]}` and ignores {ignored}")
    return values[-1]


def _single_filter(name: str, *, metavar: str, help: str) -> Callable[[Callback], Callback]:
    """Add a filter that takes one value. If it is repeated, the last one counts, with a warning."""
    return click.option(name, metavar=metavar, help=help, multiple=True, callback=_last_value)


_FILTER_OPTIONS = (
    click.option("--queue", multiple=True, metavar="QUEUE", help="Only tasks that were enqueued in QUEUE. Repeatable."),
    click.option(
        "--tenant", multiple=True, type=Utf8String(), metavar="NAME", help="Only runs of a tenant. Repeatable."
    ),
    click.option(
        "--error-type",
        multiple=True,
        type=Utf8String(),
        metavar="TYPE",
        help="Only runs that failed with TYPE, such as python.KeyError. Repeatable.",
    ),
    _single_filter("--ran-on", metavar="RELEASE", help="Only runs with a step that RELEASE has called or executed."),
    _single_filter(
        "--where",
        metavar="EXPR",
        help="Only runs for which EXPR is true: \"status == 'waiting' and params.env == 'prod'\".",
    ),
    _single_filter(
        "--search",
        metavar="TEXT",
        help="Only runs whose id, flow name, parameters, labels or errors contain every word of TEXT.",
    ),
    _single_filter(
        "--since", metavar="WHEN", help="Only runs that started since a duration ago (12h) or a timestamp (2026-01-31)."
    ),
    _single_filter("--until", metavar="WHEN", help="Only runs that started before WHEN."),
)

ended_before_option = _single_filter("--ended-before", metavar="WHEN", help="Only runs that finished before WHEN.")
json_option = click.option("--json", "as_json", is_flag=True, help="With filters: print each run as a JSON line.")


def _pop_filters(values: dict[str, Any]) -> Filters:
    return Filters(**{name: values.pop(name) for name in fields_dict(Filters) if name in values})


def filter_options(command: Callback) -> Callback:
    """Add the filters, which are passed as `filters` together with the command's own `flow`."""

    @wraps(command)
    def callback(**values: Any) -> Any:
        filters = _pop_filters(values)
        return command(filters=filters, **values)

    return add_options(callback, *_FILTER_OPTIONS)


def selector_options(subject: str) -> Callable[[Callback], Callback]:
    """Add the options that are passed as `selector`. `subject` describes a run that the command can select."""
    options = (
        _single_filter("--flow", metavar="FLOW", help="Only runs of FLOW (a name or a file)."),
        *_FILTER_OPTIONS,
        click.option("--waiting", is_flag=True, help="Only unfinished runs that need attention."),
        click.option("--hooks", is_flag=True, help="Include hook runs."),
        click.option(
            "--all", "is_all", is_flag=True, help=f"Select every {subject} in the namespace, unless filtered."
        ),
        click.option("--yes", is_flag=True, help="Act on the selected runs without asking."),
    )

    def decorate(command: Callback) -> Callback:
        @wraps(command)
        def callback(*, waiting: bool, hooks: bool, is_all: bool, yes: bool, **values: Any) -> Any:
            filters = _pop_filters(values)
            for option, texts in filters.given.items():
                # An unset shell variable must not widen the selection.
                if not all(text.strip() for text in texts):
                    raise UsageError(f"{option} is empty", hint="give it a value, or omit it")
            if waiting and filters.ended_before:
                raise UsageError("--waiting selects unfinished runs, so it excludes --ended-before")
            return command(selector=Selector(filters, waiting, hooks, is_all, yes), **values)

        return add_options(callback, *options)

    return decorate
