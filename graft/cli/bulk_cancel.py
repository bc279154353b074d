"""The preview, the confirmation and the progress of `graft cancel` with filters."""

from __future__ import annotations

import sys
from collections import Counter
from typing import Final

import click
from attrs import evolve

from graft.api import exit_codes
from graft.api.protocol import RunReader, Service
from graft.api.run_query import RunQuery
from graft.api.timestamps import iso
from graft.cli.read_session import read_or_stale
from graft.cli.render.table import print_table
from graft.cli.render.terminal import flush, is_terminal, note, out, out_json
from graft.cli.session import run_with_service
from graft.formatting import counted, join_names, timestamp
from graft.use_cases.analysis.run_filter import blocked_runs_filter, combine_filters, waiting_reasons
from graft.use_cases.bulk_cancellation import (
    CANCELLED,
    REFUSED,
    SKIPPED,
    BulkCancellation,
    CancelResult,
    RunSelection,
    select_runs,
)
from graft.use_cases.interrupts import Interrupts
from graft.use_cases.location import Location

INTERRUPTED_NOTE: Final = "repeat the command to cancel the remaining runs"


def cancel_matching(
    query: RunQuery, reason: str, location: Location, *, waiting: bool, is_confirmed: bool, as_json: bool
) -> int:
    """Preview the runs that match, cancel them if the user confirms that, and return the exit code."""

    async def select(reader: RunReader) -> RunSelection:
        blocked = blocked_runs_filter(waiting_reasons(await reader.inbox())) if waiting else None
        return await select_runs(reader, evolve(query, where=combine_filters(blocked, query.where)))

    selection = read_or_stale(location, select, stale=False, quiet=True)
    if not selection.runs:
        note("no runs to cancel")
        return exit_codes.SUCCEEDED
    if not as_json:
        _print_preview(selection)
    if is_confirmed or (not as_json and _confirm(selection)):
        return _cancel_selection(selection, reason, location, as_json=as_json)

    if as_json:
        for run_id in selection.runs:
            _print_json(CancelResult(run_id, "selected"))
    # This comes from the runs, because the cluster's clock may differ from this machine's.
    until = iso(max(run.started_at for run in selection.runs.values()) + 1)
    note(f"nothing was cancelled; to cancel {counted(len(selection.runs), 'run')}, add: --until {until} --yes")
    return exit_codes.SUCCEEDED


def _print_json(result: CancelResult) -> None:
    out_json({"run": result.run_id, "outcome": result.outcome, "error": result.error or None})


def _print_preview(selection: RunSelection) -> None:
    rows = [[(flow, ""), (status, ""), (str(count), "")] for (flow, status), count in sorted(selection.counts.items())]
    print_table(("FLOW", "STATUS", "RUNS"), rows, shrink_column=0)
    times = [run.started_at for run in selection.runs.values()]
    out(f"started from {timestamp(min(times))} to {timestamp(max(times))}: {join_names(list(selection.runs))}")
    flush()


def _confirm(selection: RunSelection) -> bool:
    if not (is_terminal(sys.stdin) and is_terminal(sys.stderr)):
        return False
    note(f"Cancel {counted(len(selection.runs), 'run')}? [y/N] ", end="")
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def _cancel_selection(selection: RunSelection, reason: str, location: Location, *, as_json: bool) -> int:
    cancellation = BulkCancellation(selection, reason)
    counts = Counter[str]()
    total = len(selection.runs)

    async def body(service: Service) -> int:
        interrupts.note = INTERRUPTED_NOTE
        interrupts.exit_text = f"{INTERRUPTED_NOTE}\n"

        def report(result: CancelResult) -> None:
            counts[result.outcome] += 1
            bar.update(1)
            if as_json:
                _print_json(result)
            elif result.error:
                note(f"error: {result.error}")

        try:
            with click.progressbar(length=total, label="cancelling", show_pos=True, file=sys.stderr) as bar:
                bar.update(counts.total())
                await cancellation.cancel_all(service, report)
        finally:
            note(_describe_counts(counts, total))
        blocked = [] if service.is_remote else await cancellation.wait_for_cleanup(service)
        if blocked:
            note(f"the clean-up of {join_names(blocked)} needs attention: see `graft inbox{location.flags}`")
        if counts[REFUSED]:
            return exit_codes.FAILED
        return exit_codes.WAITING if blocked else exit_codes.SUCCEEDED

    with Interrupts() as interrupts:
        return run_with_service(location, interrupts, body)


def _describe_counts(counts: Counter[str], total: int) -> str:
    parts = [f"cancelled {counts[CANCELLED]} of {counted(total, 'run')}"]
    if counts[SKIPPED]:
        parts.append(f"{counts[SKIPPED]} had finished or no longer matched")
    if counts[REFUSED]:
        parts.append(f"{counts[REFUSED]} refused")
    return "; ".join(parts)
