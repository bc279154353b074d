"""`graft explain`: explain an error code, a run or a step."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable

import click

from graft.api.protocol import RunReader
from graft.cli.options.location import location_options
from graft.cli.options.runs import RunName, StepName
from graft.cli.options.stale import check_stale, stale_option
from graft.cli.read_session import read_or_stale
from graft.cli.render.explanations import run_explanation_lines, step_explanation_lines
from graft.cli.render.styles import print_lines
from graft.cli.render.terminal import Paint, is_terminal, out, out_json
from graft.errors import UnknownRun, UsageError
from graft.platform.wall_clock import now_ms
from graft.use_cases.connections.data_directory import find_step
from graft.use_cases.connections.location import Location
from graft.use_cases.explanations.explanation import (
    RunExplanation,
    StepExplanation,
    explain_run,
    explain_step,
    read_awaited,
    read_progress,
)
from graft.use_cases.operations.runs import find_target

CODE = re.compile(r"[Gg][Rr]\d+")
USAGE = (
    "`graft explain` takes an error code (GR010), a run, or a run and a step",
    "the keys of a flow file are described in docs/reference/flow-file.md, and by `graft schema`",
)


@click.command("explain")
@click.argument("subject", metavar="[CODE | RUN]", required=False, type=RunName())
@click.argument("step", metavar="[STEP]", required=False, type=StepName())
@stale_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON Lines.")
@location_options
def command(subject: str | None, step: str | None, stale: bool, as_json: bool, location: Location) -> None:
    """Explain an error code (GR010), a run, or the state of a step (RUN STEP or RUN/STEP).

    For a step, show what it is waiting for, what skipped, stopped or undid it, why it reran, and why it was placed on
    its member. For a run, explain each notable step, and show the critical path and a time breakdown. With no
    arguments, list the error codes. RUN is an id, an id prefix, `@ALIAS` or `last`.
    """
    if subject is None or (CODE.fullmatch(subject) and step is None):
        check_stale(stale, location)
        _explain_codes(subject, as_json=as_json)
        return
    try:
        explanation = read_or_stale(
            location, lambda source: _explanation(source, subject, step), stale=stale, quiet=as_json
        )
    except UsageError as error:
        has_no_runs = not (location.is_remote or os.path.isdir(location.data))
        if step is None and (has_no_runs or isinstance(error, UnknownRun)):
            error.hint = "\n".join(filter(None, (error.hint, *USAGE)))
        raise
    if as_json:
        for record in explanation.records():
            out_json(record | {"stale": stale})
        return
    print_lines(
        run_explanation_lines(explanation)
        if isinstance(explanation, RunExplanation)
        else step_explanation_lines(explanation)
    )


async def _explanation(source: RunReader, run: str, step: str | None) -> RunExplanation | StepExplanation:
    view, named = await find_target(source, run, step)
    if named is None:
        events = list(await source.events(view.run_id))
        progress = await read_progress(source, view)
        return explain_run(view, events, now_ms(), progress, await read_awaited(source, view))
    return await explain_step(source, view, find_step(view, named))


def _explain_codes(code: str | None, *, as_json: bool) -> None:
    from graft_dsl import CODES, explain

    if code is None:
        codes: Iterable[str] = sorted(CODES)
    elif code.upper() in CODES:
        codes = [code.upper()]
    else:
        raise UsageError(f"unknown error code {code.upper()}", hint="`graft explain` lists them")
    if as_json:
        for name in codes:
            out_json({"type": "code", "code": name, "title": CODES[name].title, "text": explain(name)})
    elif code is None:
        paint = Paint.of(sys.stdout)
        for name in codes:
            out(f"{paint(name, 'bold')}  {CODES[name].title}")
    else:
        _print_code(explain(code.upper()))


def _print_code(text: str) -> None:
    if not is_terminal(sys.stdout) or not Paint.of(sys.stdout).on:
        out(text.rstrip("\n"))
        return
    from rich.console import Console
    from rich.markdown import Markdown

    Console().print(Markdown(text))
