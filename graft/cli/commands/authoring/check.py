"""`graft check`: validate flows without running them."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

import click

from graft.api import exit_codes
from graft.app.flows.executors import executor_warnings
from graft.app.flows.loading import compile_flow, short_secret_warnings
from graft.cli.options.common import outside_option
from graft.cli.options.env_file import env_file_option
from graft.cli.render.terminal import Paint, note, out, out_json, warn
from graft.errors import GraftError, InvalidFlow
from graft.plan.validators import without_validators

if TYPE_CHECKING:
    from graft_dsl import Compiled


@click.command("check")
@click.argument("flows", nargs=-1, required=True, metavar="FLOW…")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per problem.")
@click.option("--no-python", is_flag=True, help="Do not import the flow's Python functions.")
@outside_option
@env_file_option
def command(flows: tuple[str, ...], as_json: bool, no_python: bool, allow_outside: bool) -> int:
    """Check flows and report all errors, without running anything.

    Exits with 0 if every flow is valid, and 2 otherwise.
    """
    code = exit_codes.SUCCEEDED
    for target in flows:
        try:
            compiled = compile_flow(target, resolve_python=not no_python, allow_outside=allow_outside)
        except GraftError as error:
            code = max(code, error.exit_code)
            _show_error(target, error, as_json)
        else:
            _show_success(target, compiled, as_json)
    return code


def _show_success(target: str, compiled: Compiled, as_json: bool) -> None:
    nodes = sum(len(block.nodes) + len(block.finals) for block in without_validators(compiled.plan).blocks)
    for warning in compiled.warnings:
        if as_json:
            out_json(problem(warning) | {"severity": "warning"})
        else:
            note(_rendered((warning,)))
    for text in (
        *short_secret_warnings(compiled.plan, compiled.base),
        *executor_warnings(compiled.plan, compiled.base),
    ):
        if as_json:
            out_json({"severity": "warning", "file": target, "code": "", "message": text})
        else:
            warn(text)
    if not as_json:
        paint = Paint.of(sys.stdout)
        out(f"{target}: {paint('ok', 'green')}, {nodes} node{'s' if nodes != 1 else ''}")


def _show_error(target: str, error: GraftError, as_json: bool) -> None:
    diagnostics: tuple[Any, ...] = error.diagnostics if isinstance(error, InvalidFlow) else ()
    if as_json:
        for diagnostic in diagnostics:
            out_json(problem(diagnostic) | {"severity": getattr(diagnostic, "severity", "error")})
        if not diagnostics:
            out_json({"severity": "error", "file": target, "code": "", "message": str(error)})
        return
    if not diagnostics:
        note(f"{Paint.of(sys.stderr)('error:', 'red', 'bold')} {error}")
        return
    note(_rendered(diagnostics) + "\n")


def _rendered(diagnostics: tuple[Any, ...]) -> str:
    from graft_dsl import render

    paint = Paint.of(sys.stderr)
    return paint.adopt(render(diagnostics, color=paint.on).rstrip("\n"))


FIELDS = ("code", "message", "file", "line", "column", "end_column", "wanted", "got", "suggestion")


def problem(diagnostic: Any) -> dict[str, Any]:
    """Return the JSON record of a diagnostic."""
    record = {name: getattr(diagnostic, name) for name in FIELDS}
    return record | {"file": str(record["file"])}
