"""The preview, the confirmation and the progress of the commands that act on the runs that match filters."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import nullcontext

import click
from attrs import evolve

from graft.api import exit_codes
from graft.api.protocol import RunReader, Service
from graft.api.run_query import combine_filters
from graft.api.runs import RunSummary
from graft.api.timestamps import iso
from graft.cli.options.run_filters import Selector
from graft.cli.read_session import read_or_stale
from graft.cli.render.table import print_table
from graft.cli.render.terminal import flush, is_terminal, note, out, out_json, warn
from graft.cli.session import run_with_service
from graft.errors import RunConflict, UsageError
from graft.formatting import counted, join_names, timestamp
from graft.statuses import BAD, FINAL
from graft.use_cases.bulk.runner import (
    DONE,
    LEFT_TO_STARTER,
    REFUSED,
    SKIPPED,
    BulkAction,
    BulkOperation,
    RunResult,
    RunSelection,
    count_early_starts,
    select_runs,
)
from graft.use_cases.bulk.unknown_filters import describe_unknown_filters
from graft.use_cases.connections.interrupts import Interrupts
from graft.use_cases.connections.location import Location
from graft.use_cases.explanations.run_filter import blocked_runs_filter, waiting_reasons
from graft.use_cases.run_environment.checks import changed_variables, describe_environment


def act_on_matching(
    action: BulkAction,
    selector: Selector,
    location: Location,
    *,
    as_json: bool,
    plan_only: bool = False,
    is_direct: bool = False,
    if_empty: str = "",
) -> int:
    """Preview the runs that match, act on them if the user confirms that, and return the exit code.

    Args:
        plan_only: Stop after the preview.
        is_direct: Act without a preview or a question, and name each run instead of showing a progress bar.
        if_empty: The message if no run matches.
    """
    query = selector.filters.query(hooks=selector.hooks, live=False)

    async def select(reader: RunReader) -> tuple[RunSelection, list[str]]:
        blocked = blocked_runs_filter(waiting_reasons(await reader.inbox())) if selector.waiting else None
        selection = await select_runs(reader, action, evolve(query, where=combine_filters(blocked, query.where)))
        if early := await count_early_starts(reader, selection):
            return selection, [f"warning: {counted(early, 'delayed run')} would start early: a retry drops the delay"]
        if selection.runs:
            return selection, []
        filters = selector.filters
        return selection, await describe_unknown_filters(reader, query.name, filters.queue, filters.error_type)

    selection, notes = read_or_stale(location, select, stale=False, quiet=True)
    for text in notes:
        note(text)
    if not selection.runs:
        note(if_empty or f"no runs to {action.verb}")
        return exit_codes.SUCCEEDED
    if not (as_json or is_direct):
        _print_preview(selection)
    if action.verb == "retry" and (names := changed_variables(location, selection.runs)):
        warn(f"the retry would use {describe_environment(names)}")
    if not plan_only and (is_direct or selector.yes or (not as_json and _confirm(selection))):
        return _apply(selection, location, as_json=as_json, is_direct=is_direct)

    results = [RunResult(run_id, "selected") for run_id in selection.runs]
    if plan_only and action.check is not None:
        results = read_or_stale(location, lambda reader: _check(reader, selection), stale=False, quiet=True)
    for result in results:
        if as_json:
            _print_json(action, result)
        elif result.error is not None:
            note(f"would be refused: {_describe_error(result)}")
    runs = counted(len(selection.runs), "run")
    verb = "replace --plan with" if plan_only else "add"
    note(f"nothing was {action.participle}; to {action.verb} {runs}, {verb}: {_time_limit(selection)} --yes")
    return exit_codes.FAILED if any(result.error for result in results) else exit_codes.SUCCEEDED


async def _check(reader: RunReader, selection: RunSelection) -> list[RunResult]:
    """Return the result that each run would have."""
    assert selection.action.check is not None
    results = []
    for run_id in selection.runs:
        try:
            await selection.action.check(reader, run_id)
        except UsageError as error:
            results.append(RunResult(run_id, REFUSED, error))
        else:
            results.append(RunResult(run_id, "selected"))
    return results


def _time_limit(selection: RunSelection) -> str:
    """Return the option that spares later runs. It comes from the runs, because the cluster has its own clock."""
    if not selection.has_unfinished:
        return f"--ended-before {iso(selection.ended_before)}"
    return f"--until {iso(max(run.started_at for run in selection.runs.values()) + 1)}"


def _describe_error(result: RunResult) -> str | None:
    if result.error is None:
        return None
    message = result.error.message
    if result.run_id not in message:
        message = f"run {result.run_id}: {message}"
    return "; ".join(filter(None, (message, result.error.hint)))


def _print_json(action: BulkAction, result: RunResult) -> None:
    outcome = action.participle if result.outcome == DONE else result.outcome
    out_json({"run": result.run_id, "outcome": outcome, "error": _describe_error(result)})


def _print_preview(selection: RunSelection) -> None:
    columns = ["FLOW", "STATUS", "RUNS"]
    if any(error_type for _, _, error_type in selection.counts):
        columns.append("ERROR")
    rows = [
        [(text, "") for text in (flow, status, str(count), error_type)[: len(columns)]]
        for (flow, status, error_type), count in sorted(selection.counts.items())
    ]
    print_table(columns, rows, shrink_column=0)
    times = [run.started_at for run in selection.runs.values()]
    out(f"started from {timestamp(min(times))} to {timestamp(max(times))}: {join_names(list(selection.runs))}")
    action = selection.action
    if action.consequence:
        out(f"once they are {action.participle}, {action.consequence}")
    if action.preview_note:
        out(action.preview_note)
    flush()


def _confirm(selection: RunSelection) -> bool:
    if not (is_terminal(sys.stdin) and is_terminal(sys.stderr)):
        return False
    action = selection.action
    question = f"{action.verb.capitalize()} {counted(len(selection.runs), 'run')}"
    if action.consequence:
        question += f", so that {action.consequence}"
    note(f"{question}? [y/N] ", end="")
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def _note_wait(count: int) -> None:
    note(f"{counted(count, 'run')} must wait for a concurrency key; keep this command running until each has its turn")


def _apply(selection: RunSelection, location: Location, *, as_json: bool, is_direct: bool) -> int:
    """Apply the action to the selected runs, report the outcomes, and return the exit code."""
    action = selection.action
    # The progress is stored outside `body`, which is called again if the owner of the data directory exits.
    operation = BulkOperation(selection, _note_wait)
    counts = Counter[str]()
    starters: dict[str, None] = {}
    remedy = f"to {action.verb} the remaining runs, repeat the command with {_time_limit(selection)}"

    async def body(service: Service) -> int:
        if action.needs_process and not service.is_remote:
            hint = (
                f"start `graft serve{location.flags}` first, or continue each with `graft resume RUN{location.flags}`"
            )
            raise RunConflict("no process is running the selected runs", hint=hint)
        interrupts.note = remedy
        interrupts.exit_text = f"{remedy}\n"
        bar = click.progressbar(length=len(selection.runs), label=action.progressive, show_pos=True, file=sys.stderr)

        def report(result: RunResult) -> None:
            counts[result.outcome] += 1
            if not is_direct:
                bar.update(1)
            if result.outcome == LEFT_TO_STARTER:
                starters[selection.runs[result.run_id].starter] = None
            for text in result.warnings:
                warn(text)
            if as_json:
                _print_json(action, result)
            elif result.error is not None:
                note(f"error: {_describe_error(result)}")
            elif is_direct and result.outcome == DONE:
                note(f"{action.participle} {result.run_id}")

        try:
            with nullcontext() if is_direct else bar:
                if not is_direct:
                    bar.update(counts.total())
                await operation.apply(service, report, was_stopped=not service.is_remote)
        except Exception:
            note(remedy)
            raise
        finally:  # After an error, the user still needs to know how many runs were changed.
            if not is_direct or counts[SKIPPED]:
                note(_describe_counts(selection, counts, list(starters), is_minimum=operation.may_have_done_more))
            if counts[REFUSED] and action.refusal_note:
                note(action.refusal_note)
        code = exit_codes.SUCCEEDED
        if not service.is_remote:  # The runs execute in this process, so they stop when it exits.
            interrupts.note = f"`graft resume RUN{location.flags}` continues each of the unfinished runs"
            interrupts.exit_text = f"{interrupts.note}\n"
            code = _report_local_runs(await operation.wait_for_local_runs(service), location.flags)
        return exit_codes.FAILED if counts[REFUSED] else code

    with Interrupts() as interrupts:
        return run_with_service(location, interrupts, body)


def _report_local_runs(runs: Sequence[RunSummary], flags: str) -> int:
    """Report the runs that this process has continued and that need attention, and return the exit code."""
    blocked = [run.run_id for run in runs if run.status not in FINAL]
    failed = [run.run_id for run in runs if run.status in BAD]
    if blocked:
        note(f"{counted(len(blocked), 'run')} cannot finish without a user: {join_names(blocked)}")
        note(f"see `graft inbox{flags}`")
    if failed:
        note(f"{counted(len(failed), 'run')} failed: {join_names(failed)}")
        return exit_codes.FAILED
    return exit_codes.WAITING if blocked else exit_codes.SUCCEEDED


def _describe_counts(selection: RunSelection, counts: Counter[str], starters: list[str], *, is_minimum: bool) -> str:
    action = selection.action
    done = f"at least {counts[DONE]}" if is_minimum else str(counts[DONE])
    summary = f"{action.participle} {done} of {counted(len(selection.runs), 'run')}"
    if counts[DONE] and action.consequence:
        summary += f", so {action.consequence}"
    parts = [summary]
    if counts[SKIPPED]:
        parts.append(f"{counts[SKIPPED]} had changed or no longer matched")
    if counts[REFUSED]:
        parts.append(f"{counts[REFUSED]} refused")
    if starters:
        parts.append(f"{counts[LEFT_TO_STARTER]} left to a retry of the starter ({join_names(starters)})")
    return "; ".join(parts)
