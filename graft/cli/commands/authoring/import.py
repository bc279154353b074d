"""`graft import`: convert other formats to flows."""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from graft.api import exit_codes
from graft.cli.render.terminal import note, out_document
from graft.errors import UsageError
from graft.use_cases.files import read_stdin, read_text, replace_file, write_file

if TYPE_CHECKING:
    from graft_dsl.importers.draft import Draft

STRICT = click.option("--strict", is_flag=True, help="Exit with 1 if anything needs a manual decision.")


@click.group("import")
def command() -> None:
    """Convert other formats to flows.

    Anything that cannot be converted is reported, and marked in the flow with a DECIDE comment.
    """


@command.command("crontab")
@click.argument("file", required=False)
@click.option("--system", is_flag=True, help="Each line names a user, as in /etc/crontab.")
@click.option("--to", "directory", metavar="DIR", default=".", help="Output directory (default: the current one).")
@STRICT
def crontab(file: str | None, system: bool, directory: str, strict: bool) -> int:
    """Write one flow per crontab entry. Reads FILE, standard input (-), or by default your own crontab.

    Activate the schedules with `graft schedule add`.
    """
    from graft_dsl.importers.crontab import import_crontab

    text = _own_crontab() if file is None else _read(file)
    drafts, omitted = import_crontab(text, zone=_local_zone(), has_user=system)
    paths = {Path(directory) / f"{name}.flow.toml": draft for name, draft in drafts.items()}
    if taken := [path for path in paths if path.exists()]:
        raise UsageError(
            f"{taken[0]} already exists", hint="nothing was written; choose another directory with `--to DIR`"
        )
    for path, draft in paths.items():
        write_file(path, draft.text())
        note(f"wrote {path}")
        _print_open_points(draft)
    for reason in omitted:
        note(f"left out: {reason}")
    return exit_codes.FAILED if strict and (omitted or any(draft.notes for draft in drafts.values())) else 0


@command.command("github-actions")
@click.argument("file")
@click.option("-o", "--output", metavar="FILE", help="Write the flow to FILE instead.")
@STRICT
def github_actions(file: str, output: str | None, strict: bool) -> int:
    """Convert a GitHub Actions workflow to a flow.

    Each job becomes a group of sequential steps.
    """
    from graft.config.syntax import ConfigSyntaxError, parse
    from graft_dsl.importers.github_actions import import_workflow

    try:
        workflow = parse(_read(file), "yaml").tree
    except ConfigSyntaxError as error:
        raise UsageError(f"{file}{f':{error.line}' if error.line else ''}: {error.message}") from error
    draft = import_workflow(workflow, Path(file).stem)
    if output is None:
        out_document(draft.text())
    else:
        replace_file(Path(output), draft.text())
        note(f"wrote {output}")
    _print_open_points(draft)
    return exit_codes.FAILED if strict and draft.notes else exit_codes.SUCCEEDED


def _print_open_points(draft: Draft) -> None:
    from graft_dsl.toml.writer import header

    for table, text in draft.notes:
        note(f"decide: {f'{header(table)} ' if table else ''}{text}")


def _read(file: str) -> str:
    return (read_stdin() if file == "-" else read_text(Path(file))).removeprefix("\ufeff")


def _own_crontab() -> str:
    try:
        listed = subprocess.run(["crontab", "-l"], capture_output=True, encoding="utf-8", check=False)
    except UnicodeDecodeError as error:
        raise UsageError(f"crontab -l: the output is not UTF-8 at byte {error.start}") from error
    except FileNotFoundError as error:
        raise UsageError("`crontab` is not installed", hint="graft import crontab FILE") from error
    if listed.returncode:
        raise UsageError(f"crontab -l: {listed.stderr.strip()}")
    return listed.stdout


def _local_zone() -> str:
    """Return the name of cron's time zone, ignoring a `TZ` that is a POSIX rule such as `CET-1CEST`."""
    from graft.calendars import check_zone

    _, _, system_zone = os.path.realpath("/etc/localtime").partition("zoneinfo/")
    for name in (os.environ.get("TZ", "").removeprefix(":"), system_zone):
        with suppress(ValueError):
            check_zone(name)
            return name
    return "UTC"
