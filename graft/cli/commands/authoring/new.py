"""`graft new`: create a flow from a template."""

from __future__ import annotations

import re
from pathlib import Path
from shlex import quote

import click
from click.core import ParameterSource

from graft.api import exit_codes
from graft.cli.render.terminal import note, out
from graft.errors import UsageError
from graft.programs.flow_files import TESTS_SUFFIX
from graft.use_cases.files import write_file

NAME = re.compile(r"[A-Za-z][A-Za-z0-9_-]*")


def _templates(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    from graft_dsl import TEMPLATES

    return [name for name in TEMPLATES if name.startswith(incomplete)]


@click.command("new")
@click.argument("name", required=False)
@click.option(
    "--template",
    metavar="NAME",
    default="hello",
    show_default=True,
    shell_complete=_templates,
    help="The template to use.",
)
@click.option("--list", "list_them", is_flag=True, help="List the templates.")
def command(name: str | None, template: str, list_them: bool) -> int:
    """Create the directory NAME with a runnable flow.

    Use `--template async` for a flow in ordinary Python, or `--template app` for a web service with flows. The default
    is a DAG in TOML.
    """
    from graft_dsl import TEMPLATES

    if list_them:
        for key, entry in TEMPLATES.items():
            out(f"{key.ljust(max(map(len, TEMPLATES)))}  {entry.about}")
        return exit_codes.SUCCEEDED
    if name is None:
        raise UsageError("the new flow needs a name", hint="graft new NAME; `graft new --list` lists templates")
    directory = Path(name)
    if not NAME.fullmatch(directory.name):
        raise UsageError(f"{name!r} is not a valid name for a flow", hint="a letter, then letters, digits, - and _")
    if template not in TEMPLATES:
        raise UsageError(f"unknown template {template}", hint=f"available: {', '.join(TEMPLATES)}")
    files = TEMPLATES[template].files(directory.name)
    taken = [path for path in files if (directory / path).exists()]
    if taken:
        raise UsageError(f"{directory / taken[0]} already exists", hint="nothing was written; choose another name")
    for path, text in files.items():
        write_file(directory / path, text)
        note(f"wrote {directory / path}")
    if click.get_current_context().get_parameter_source("template") is ParameterSource.DEFAULT:
        note("for a flow in ordinary Python, use `--template async`; for a web service, `--template app`")
    if serve_command := TEMPLATES[template].serve_command:
        note(f"serve it with `cd {quote(str(directory))} && {serve_command}`")
        note("test it with `pytest` in that directory")
        return exit_codes.SUCCEEDED
    note(f"run it with `graft run {quote(str(directory / TEMPLATES[template].main))}`")
    if any(path.endswith(TESTS_SUFFIX) for path in files):
        note(f"test it with `graft test {quote(str(directory))}`")
    return exit_codes.SUCCEEDED
