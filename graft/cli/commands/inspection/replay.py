"""`graft replay`: replay the function of an async flow, or a DAG in virtual time."""

from __future__ import annotations

import sys
from contextlib import closing

import click
from attrs import evolve

from graft.api import exit_codes
from graft.api.protocol import RunReader
from graft.api.runs import RunView
from graft.cli.options.location import location_options, with_app_location
from graft.cli.options.runs import run_argument
from graft.cli.options.stale import stale_option
from graft.cli.read_session import read_or_stale
from graft.cli.render.replays import (
    describe_assumptions,
    describe_outcome,
    difference_lines,
    log_line,
    replay_records,
    trace_lines,
)
from graft.cli.render.run_details import run_lines
from graft.cli.render.styles import paint_line, print_lines
from graft.cli.render.terminal import Paint, out, out_json, supports_unicode, warn
from graft.errors import UsageError
from graft.formatting import timestamp
from graft.service.maintenance.log_replay import LogReplay, replay_log
from graft.sim.flow.replay import Breakpoint, RunRecording, RunReplayer
from graft.storage.reader import open_reader
from graft.use_cases.connections.data_directory import require_data_directory
from graft.use_cases.connections.location import Location
from graft.use_cases.explanations.outline import has_async_flow
from graft.use_cases.operations.runs import find_run
from graft.use_cases.simulation.recordings import read_recording
from graft.use_cases.simulation.replay_diff import Comparison, compare
from graft.use_cases.simulation.replay_edits import parse_edit, resolve_step_name


@click.command("replay")
@run_argument(required=False)
@click.option("--app", "app_target", metavar="MODULE:APP", help="The code of the app that the run belongs to.")
@click.option("--flow", metavar="FILE:NAME", help="The code of the async flow, if it is elsewhere or in a script.")
@click.option("--step", metavar="STEP", help="Replay the async flow around STEP (default: around the failure).")
@click.option("--pdb", is_flag=True, help="Open the debugger if the async flow raises.")
@click.option("--until", metavar="STEP", help="Stop when STEP finishes, and show the state of the run.")
@click.option("--before", metavar="STEP", help="Stop when STEP starts, and show the state of the run.")
@click.option(
    "--edit",
    "edits",
    metavar="STEP=OUTCOME",
    multiple=True,
    help="Change the outcome of STEP to a JSON result, `failed`, `failed:http.402`, `timed_out` or `skipped`.",
)
@click.option("--trace", is_flag=True, help="Show every step, including the items of large maps.")
@stale_option
@click.option("--json", "as_json", is_flag=True, help="Print the comparison, the run and each step as JSON Lines.")
@location_options
def command(
    run: str | None,
    app_target: str | None,
    flow: str | None,
    step: str | None,
    pdb: bool,
    until: str | None,
    before: str | None,
    edits: tuple[str, ...],
    trace: bool,
    stale: bool,
    as_json: bool,
    location: Location,
) -> int:
    """Replay a run (default: the last) without executing steps or changing any state.

    The function of an async flow runs in this process, with the recorded results and the code on disk. `breakpoint()`
    works. Exits with 1 if it raises or differs from its history, and with 0 if it returns or reaches a new call.

    For a DAG, the engine runs in virtual time with the recorded step durations and outcomes. Use --edit to see what a
    different outcome would have led to. Exits with 1 if an unedited replay differs from the recording, or if STEP is
    never reached.
    """
    if until is not None and before is not None:
        raise UsageError("--until and --before are mutually exclusive", hint="a replay stops once")

    from graft.apps.loading import load_app
    from graft.cli.function_replay import find_code, replay_function
    from graft.cli.replay_console import ReplayConsole

    console = ReplayConsole()
    app = None
    if app_target is not None:
        with console.installed():  # The app's log handlers keep the streams that they find.
            app = load_app(app_target)
        location = with_app_location(click.get_current_context(), location, app._location_arguments)

    async def body(source: RunReader) -> RunView | RunRecording:
        view = await find_run(source, run or "last")
        return view if view.templates or has_async_flow(view.plan) else await read_recording(source, view)

    recording = read_or_stale(location, body, stale=stale, quiet=as_json)
    if isinstance(recording, RunView):
        if until or before or edits or trace or stale:
            problem = f"run {recording.run_id} has an async flow, so --edit, --until, --before, --trace and --stale"
            raise UsageError(f"{problem} do not apply", hint="`graft sim FLOW` tries other outcomes")
        code = find_code(recording, app, flow)
        return replay_function(recording, location, console, code, step or "", pdb=pdb, as_json=as_json)
    if pdb or step or flow:
        raise UsageError(f"run {recording.view.run_id} has no async flow, so --flow, --step and --pdb do not apply")
    view = recording.view
    if app is not None:
        warn(f"run {view.run_id} has no async flow, so this replays its recorded outcomes and tests no code")
    changes = [parse_edit(text, view) for text in edits]
    name = until if before is None else before
    stop = None if name is None else Breakpoint(resolve_step_name(view, name), is_before=before is not None)
    replayer = RunReplayer(recording)
    replay = replayer.replay(changes, stop) if changes or stop is not None else replayer.baseline
    # Edits are compared with an unedited replay, so that only their own effects appear as differences.
    comparison = compare(recording, replay, replayer.baseline if changes else replay, changes)
    is_plain = not changes and stop is None
    if is_plain and not location.is_remote:  # The log is read directly from the data directory.
        comparison = evolve(comparison, log=_from_log(location, view.run_id))
    is_missed = stop is not None and not replay.is_stopped
    if as_json:
        for record in replay_records(comparison):
            out_json(record)
    else:
        _print_comparison(comparison, is_whole=trace)
        if is_missed:
            out(f"the replay never reached {name}")
    has_diverged = not comparison.is_same or (comparison.log is not None and comparison.log.differs_at > 0)
    return exit_codes.FAILED if is_missed or (is_plain and has_diverged) else exit_codes.SUCCEEDED


def _from_log(location: Location, run_id: str) -> LogReplay:
    with closing(open_reader(require_data_directory(location.data))) as store:
        return replay_log(store, run_id)


def _print_comparison(comparison: Comparison, *, is_whole: bool) -> None:
    paint, unicode = Paint.of(sys.stdout), supports_unicode(sys.stdout)
    view, replay, edits = comparison.recorded, comparison.replay, comparison.edits
    what_if = f", if {' and '.join(map(str, edits))}" if edits else ""
    out(f"{paint(view.name, 'bold')} {view.run_id}, recorded on {timestamp(view.started_at)}{what_if}")
    out()
    print_lines(trace_lines(replay, unicode=unicode, full_trace=is_whole))
    out()
    if replay.is_stopped:
        print_lines(run_lines(replay.view, replay.events[-1].at, everything=is_whole, unicode=unicode))
        return
    for line in difference_lines(comparison.differences):
        out(paint_line(line, paint))
    if edits and not comparison.differences:
        out("  no other differences")
    for text in describe_assumptions(replay, comparison.unedited_differences):
        out(paint(f"  {text}", "dim"))
    if replay.stuck:
        out(f"  {replay.stuck}")
    if comparison.is_same and not edits:
        out(f"matches the recording: {describe_outcome(view)}")
    else:
        out(f"recorded: {describe_outcome(view)}")
        out(f"replayed: {describe_outcome(replay.view)}")
    if comparison.log is not None:
        out(paint(f"  {log_line(comparison.log)}", "dim"))
