"""`graft fmt` and `graft export`: write flows as canonical TOML."""

from __future__ import annotations

import difflib
import sys
from pathlib import Path

import click

from graft.api import exit_codes
from graft.cli.options.common import outside_option
from graft.cli.render.terminal import Paint, note, out, out_document
from graft.errors import GraftError, UsageError
from graft.programs.dag_builder import python_target
from graft.programs.flow_files import find_flow
from graft.use_cases.files import read_stdin, read_text, replace_file
from graft.use_cases.flows.loading import compile_flow


@click.command("fmt")
@click.argument("files", nargs=-1, required=True, metavar="FILE…")
@click.option("--check", "check_only", is_flag=True, help="Do not write; exit with 1 if a file would change.")
@click.option("--diff", "show_diff", is_flag=True, help="Do not write; print a diff.")
def command(files: tuple[str, ...], check_only: bool, show_diff: bool) -> int:
    """Format flow files in place, preserving comments and the compiled plan.

    Use `-` to format standard input to standard output. Python flows are skipped.
    """
    changed, errors = False, list[GraftError]()
    for name in files:
        try:
            changed |= _format(name, check_only=check_only, show_diff=show_diff)
        except GraftError as error:
            errors.append(error)
    if errors:
        raise ExceptionGroup("files that cannot be formatted", errors)
    return exit_codes.FAILED if check_only and changed else exit_codes.SUCCEEDED


def _format(name: str, *, check_only: bool, show_diff: bool) -> bool:
    """Format one file and return whether it differs."""
    from graft_dsl import format_text

    if name != "-" and (target := python_target(name)) is not None:
        note(f"skipped {target.display_name}: format Python files with `ruff format`")
        return False
    path = None if name == "-" else find_flow(name)
    shown = str(path or "<stdin>")
    before = read_stdin() if path is None else read_text(path)
    after = format_text(before, filename=shown)
    if show_diff:
        paint = Paint.of(sys.stdout)
        old, new = (text.removesuffix("\n").split("\n") for text in (before, after))
        lines = difflib.unified_diff(old, new, shown, f"{shown} (formatted)", lineterm="")
        for line in lines:
            color = COLORS.get(line[:1])
            out(paint(line, color) if color else line)
    elif path is None and not check_only:
        out_document(after, raw=True)
    elif path is not None and not check_only and before != after:
        replace_file(path, after)
        note(f"{path} formatted")
    if check_only and before != after:
        note(f"{shown} would change")
    return before != after


COLORS = {"+": "green", "-": "red", "@": "cyan"}


@click.command("export")
@click.argument("flow", metavar="FLOW")
@click.option("-o", "--output", metavar="FILE", help="Write to FILE, with any sub-flows in the same directory.")
@outside_option
def export(flow: str, output: str | None, allow_outside: bool) -> None:
    """Print a flow as TOML. The result compiles to the same plan and hash.

    Python tasks are referenced by name, so keep the TOML file next to the Python file.
    """
    texts = _texts(flow, allow_outside)
    if output is None:
        if len(texts) > 1:
            raise UsageError("the flow has sub-flows, which need separate files", hint="name a file with --output")
        out(next(iter(texts.values())).rstrip("\n"))
        return
    first = next(iter(texts))
    for name, text in texts.items():
        path = Path(output) if name == first else Path(output).parent / name
        replace_file(path, text)
        note(f"wrote {path}")


def _texts(flow: str, allow_outside: bool) -> dict[str, str]:
    """Return the content of each file by name, with the main flow first."""
    if python_target(flow) is None:
        path = find_flow(flow)
        return {path.name: read_text(path)}
    from graft_dsl import to_toml

    compiled = compile_flow(flow, allow_outside=allow_outside)
    return {name: to_toml(document.table) for name, document in compiled.documents.items()}
