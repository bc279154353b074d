"""`graft runs`: list and search runs."""

from __future__ import annotations

import sys
from collections.abc import AsyncGenerator, Iterator, Mapping
from contextlib import aclosing, suppress
from functools import partial
from typing import get_args

import click
from attrs import evolve

from graft.api.json_records import params_and_outputs, summary_record
from graft.api.protocol import RunReader
from graft.api.run_query import FIELDS, RunQuery, combine_filters
from graft.api.runs import RunSummary
from graft.cli.options.location import location_options
from graft.cli.options.run_filters import Filters, filter_options
from graft.cli.options.stale import stale_option
from graft.cli.read_session import read_or_stale
from graft.cli.render import styles
from graft.cli.render.activity import RUN_COLUMNS, run_row, waiting_text
from graft.cli.render.table import table
from graft.cli.render.terminal import Paint, note, out, out_json, supports_unicode, warn, width
from graft.cli.watch import watch_screen
from graft.errors import UnknownRun, UsageError
from graft.formatting import join_names
from graft.platform.wall_clock import now_ms
from graft.statuses import MANUAL
from graft.use_cases.connections.location import Location
from graft.use_cases.explanations.run_filter import (
    RunOrder,
    blocked_runs_filter,
    sort_key,
    waiting_reasons,
)


@click.command(
    "runs",
    epilog="Fields for --where: " + ", ".join(f"{name} ({about})" for name, (_, about, _) in FIELDS.items()) + ".",
)
@click.argument("flow", metavar="[FLOW]", required=False)
@filter_options
@click.option(
    "--sort", type=click.Choice(get_args(RunOrder)), default="newest", show_default=True, help="List these runs first."
)
@click.option("--waiting", is_flag=True, help="Only runs that need attention, with the reason.")
@click.option("--live", is_flag=True, help="Only unfinished runs.")
@click.option("--hooks", is_flag=True, help="Include hook runs.")
@click.option("--limit", type=click.IntRange(min=1), default=50, show_default=True, help="List at most this many.")
@click.option("--all", "everything", is_flag=True, help="List all runs.")
@click.option("--workload", is_flag=True, help="Export finished runs for `graft sim --workload`.")
@click.option("--watch", is_flag=True, help="Refresh every second until Ctrl-C.")
@stale_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON Lines.")
@click.option("--results", is_flag=True, help="Print JSON Lines with each run's params and outputs.")
@location_options
def command(
    filters: Filters,
    sort: RunOrder,
    waiting: bool,
    live: bool,
    hooks: bool,
    limit: int,
    everything: bool,
    workload: bool,
    watch: bool,
    stale: bool,
    as_json: bool,
    results: bool,
    location: Location,
) -> None:
    """List runs, newest first, optionally only those of FLOW (a name or a file).

    `--all --json` streams every run.
    """
    query = filters.query(hooks=hooks, live=live or waiting)
    most = None if everything else limit
    as_json = as_json or results
    if watch and as_json:
        raise UsageError(
            "--watch and --json are mutually exclusive", hint="`graft events RUN -f --json` follows one run"
        )

    fetch = partial(find_runs, query=query, limit=most, order=sort, waiting=waiting, as_json=as_json, stale=stale)

    if workload:
        read_or_stale(location, lambda source: write_workload(source, query, most, sort), stale=stale, quiet=True)
        return

    if watch:

        async def screen(source: RunReader) -> Iterator[str]:
            return lines(*await fetch(source), waiting=waiting)

        watch_screen(location, screen, stale=stale)
        return
    runs, reasons = read_or_stale(
        location, partial(fetch, flags=location.flags, results=results), stale=stale, quiet=as_json
    )
    if as_json:
        return
    if not runs:
        note("no runs" + (" match" if query.is_search or waiting or live or filters.flow else ""))
        return
    for line in lines(runs, reasons, waiting=waiting):
        out(line)
    if waiting and any(run.paused == MANUAL for run in runs):  # the table may have cut off their commands
        note(f"paused runs need `graft unpause RUN` or `graft cancel RUN`: see `graft inbox{location.flags}`")
    if most is not None and len(runs) == most:
        note(Paint.of(sys.stdout)(f"showing the {sort} {most}; use --all for more", "dim"))


async def _in_order(
    source: RunReader, query: RunQuery, limit: int | None, order: RunOrder
) -> AsyncGenerator[RunSummary]:
    """Yield the first `limit` of all matching runs."""
    key, best = partial(sort_key, order, now_ms()), list["RunSummary"]()
    async with aclosing(source.find(query, limit if order == "newest" else None)) as runs:
        async for run in runs:
            if order == "newest":
                yield run  # noqa: ASYNC119 - closed by its caller
                continue
            best.append(run)
            if limit is not None and len(best) > 2 * limit:
                best = sorted(best, key=key)[:limit]
    for run in sorted(best, key=key)[:limit]:
        yield run


async def find_runs(
    source: RunReader,
    query: RunQuery,
    limit: int | None,
    *,
    waiting: bool,
    as_json: bool,
    stale: bool,
    order: RunOrder = "newest",
    flags: str | None = None,
    results: bool = False,
) -> tuple[list[RunSummary], dict[str, str]]:
    """Return the matching runs and their waiting reasons. With `as_json`, stream the runs and any `results` instead.

    With the location's `flags`, also point out the schedules and triggers that wait.
    """
    inbox = await source.inbox() if waiting else ()
    reasons = waiting_reasons(inbox)
    if flags is not None and (firings := [item for item in inbox if item.kind in ("schedule", "trigger")]):
        names = join_names([f"{item.kind} {item.path}" for item in firings])
        note(f"{names}: {firings[0].ask}, or `graft inbox{flags}`")
    if waiting:
        query = evolve(query, where=combine_filters(blocked_runs_filter(reasons), query.where))
    collected: list[RunSummary] = []
    async with aclosing(_in_order(source, query, limit, order)) as runs:
        async for run in runs:
            if as_json:
                text = waiting_text(run, reasons.get(run.run_id, "")) if waiting else run.waiting
                record = summary_record(run, stale=stale) | {"waiting": text or None}
                with suppress(UnknownRun):  # It was removed after it was listed.
                    if results:
                        record |= params_and_outputs(await source.get(run.run_id, brief=True))
                    out_json(record)
            else:
                collected.append(run)
    return collected, reasons


async def write_workload(source: RunReader, query: RunQuery, limit: int | None, order: RunOrder) -> None:
    from graft.use_cases.simulation.workloads import workload_records

    async with (
        aclosing(_in_order(source, query, limit, order)) as runs,
        aclosing(workload_records(source, runs, warn)) as records,
    ):
        async for record in records:
            out_json(record)


def lines(runs: list[RunSummary], reasons: Mapping[str, str], *, waiting: bool) -> Iterator[str]:
    """Render the table, with a column of reasons if `waiting` is set or any run is queued or paused."""
    waiting = waiting or any(run.status == "queued" or run.paused == MANUAL for run in runs)
    paint, unicode, now = Paint.of(sys.stdout), supports_unicode(sys.stdout), now_ms()
    rows = [run_row(run, now, waiting=waiting, unicode=unicode, reasons=reasons.get(run.run_id, "")) for run in runs]
    head = [*RUN_COLUMNS, *("WAITS FOR",) * waiting]
    if any(run.tenant for run in runs):
        head.insert(2, "TENANT")
        for row, run in zip(rows, runs, strict=True):
            row.insert(2, (run.tenant, ""))
    for line in table(head, rows, width(sys.stdout), shrink_column=len(head) - 1 if waiting else 1):
        yield styles.paint_line(line, paint).rstrip()
