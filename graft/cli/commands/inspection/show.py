"""`graft show`: the state of one run, or of one step."""

from __future__ import annotations

import sys
from collections.abc import Sequence

import click

from graft.api.inspection import RunAssessment
from graft.api.json_records import run_record, step_records, walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import RunView, StepProgress
from graft.cli.options.location import location_options
from graft.cli.options.runs import StepName, run_argument
from graft.cli.options.stale import stale_option
from graft.cli.read_session import read_or_stale
from graft.cli.render.run_details import assessment_lines, run_lines
from graft.cli.render.step_details import detail_record, step_lines
from graft.cli.render.styles import print_lines
from graft.cli.render.terminal import out_json, supports_unicode, warn
from graft.platform.wall_clock import now_ms
from graft.statuses import FINAL
from graft.use_cases.connections.data_directory import find_step
from graft.use_cases.connections.location import Location
from graft.use_cases.explanations.assessments import assessment_fields, fetch_assessment
from graft.use_cases.explanations.outline import node_at, run_nodes
from graft.use_cases.explanations.step_details import StepDetails, fetch_step_details
from graft.use_cases.operations.runs import find_target


@click.command("show")
@run_argument(required=False)
@click.argument("step", metavar="[STEP]", required=False, type=StepName())
@click.option("--all", "everything", is_flag=True, help="Show every item of large maps, and every call.")
@stale_option
@click.option("--json", "as_json", is_flag=True, help="Print the run and its steps, or only STEP, as JSON Lines.")
@location_options
def command(
    run: str | None, step: str | None, everything: bool, stale: bool, as_json: bool, location: Location
) -> None:
    """Show a run (default: the last) with its steps, attempts, durations, errors and outputs.

    RUN is an id, an id prefix, `@ALIAS` or `last`. With STEP (or `RUN/STEP`), a path such as `pick[3]/pack`, show that
    step's inputs, attempts, result or error, and log tail. Large values are summarized; --json prints them in full.
    """

    async def body(source: RunReader) -> StepDetails | tuple[RunView, Sequence[StepProgress], RunAssessment]:
        brief = not (everything or as_json)
        view, named = await find_target(source, run or "last", step, brief=brief, summarize=not as_json)
        updates = await source.progress(view.run_id) if may_have_progress(view) else ()
        return (
            (view, updates, await fetch_assessment(source, view.run_id, warn))
            if named is None
            else await fetch_step_details(source, view, find_step(view, named), updates, summarize=not as_json)
        )

    details = read_or_stale(location, body, stale=stale, quiet=as_json)
    if isinstance(details, StepDetails):
        show_step(details, location, as_json=as_json, stale=stale)
    else:
        show_run(*details, everything=everything, as_json=as_json, stale=stale)


def show_step(detail: StepDetails, location: Location, *, as_json: bool, stale: bool) -> None:
    if as_json:
        out_json(detail_record(detail, stale=stale))
        return
    print_lines(step_lines(detail, flags=location.flags, unicode=supports_unicode(sys.stdout)))


def may_have_progress(view: RunView) -> bool:
    """Return whether a step with `heartbeat` is running. Otherwise there is no progress to fetch."""
    if view.status in FINAL or view.is_interrupted:
        return False
    nodes = run_nodes(view)
    running = (step for step in walk_steps(view.steps) if step.status == "running" and not step.children)
    return any(node_at(nodes, step.path).heartbeat_ms for step in running)


def show_run(
    view: RunView,
    updates: Sequence[StepProgress],
    assessment: RunAssessment,
    *,
    everything: bool,
    as_json: bool,
    stale: bool,
) -> None:
    if as_json:
        out_json(run_record(view, stale=stale) | assessment_fields(assessment))
        for record in step_records(view, updates, stale=stale):
            out_json(record)
        return
    now = now_ms()
    print_lines(run_lines(view, now, updates, everything=everything, unicode=supports_unicode(sys.stdout)))
    print_lines(assessment_lines(assessment))
