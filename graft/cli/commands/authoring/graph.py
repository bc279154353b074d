"""`graft graph`: draw a flow or a run."""

from __future__ import annotations

from pathlib import Path

import click

from graft.cli.options.common import outside_option
from graft.cli.options.location import location_options
from graft.cli.options.runs import RunName
from graft.cli.read_session import read
from graft.cli.render.terminal import note, out
from graft.errors import UsageError
from graft.plan import Plan
from graft.plan.calls import is_async
from graft.plan.partial_runs import whole_flow
from graft.plan.validators import without_validators
from graft.use_cases.connections.location import Location
from graft.use_cases.explanations.run_tree import render_run
from graft.use_cases.files import replace_file
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.operations.runs import find_run

FORMATS = ("text", "mermaid", "dot", "svg", "json")


@click.command("graph")
@click.argument("flow", metavar="[FLOW]", required=False)
@click.option("--format", "format_", type=click.Choice(FORMATS), help="Default: inferred from FILE, or text.")
@click.option("--run", metavar="RUN", type=RunName(), help="Colour the nodes by their status in this run.")
@click.option("-o", "--output", metavar="FILE", help="Write to FILE instead of standard output.")
@outside_option
@location_options
def command(
    flow: str | None, format_: str | None, run: str | None, output: str | None, allow_outside: bool, location: Location
) -> None:
    """Draw the graph of a flow, without running it.

    With --run and no FLOW, draw that run's plan, and the calls that its async flows have made. RUN is an id, an id
    prefix, `@ALIAS` or `last`.
    """
    declared = None if flow is None else compile_flow(flow, resolve_python=False, allow_outside=allow_outside).plan
    text = _render(declared, run, format_ or format_of(output), location)
    if output is None:
        out(text.rstrip("\n"))
        return
    replace_file(Path(output), text)
    note(f"wrote {output}")


def _render(declared: Plan | None, run: str | None, format_: str, location: Location) -> str:
    from graft_dsl import render_graph

    if run is None:
        if declared is None:
            raise UsageError("expected FLOW or --run", hint="graft graph FLOW, or graft graph --run RUN")
        if is_async(declared.root):
            note(f"{declared.name} is an async flow: run it, then draw its calls with `graft graph --run RUN`")
        return render_graph(without_validators(whole_flow(declared)), format_)
    view = read(location, lambda source: find_run(source, run))
    return render_run(view.plan if declared is None else declared, format_, view)


SUFFIXES = {".mmd": "mermaid", ".mermaid": "mermaid", ".dot": "dot", ".gv": "dot", ".svg": "svg", ".json": "json"}


def format_of(output: str | None) -> str:
    return "text" if output is None else SUFFIXES.get(Path(output).suffix.lower(), "text")
