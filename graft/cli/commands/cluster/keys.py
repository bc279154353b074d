"""`graft keys`: inspect and rotate the keys for encryption at rest."""

from __future__ import annotations

from typing import Any

import click
from attrs import asdict

from graft import formatting
from graft.api import exit_codes
from graft.api.membership import KeyStatus
from graft.cli.options.cluster import call_cluster
from graft.cli.options.location import location_options
from graft.cli.render.table import print_table
from graft.cli.render.terminal import note, out_json
from graft.errors import GraftError
from graft.use_cases.cluster.keys import KeyReport, cluster_keys, directory_keys
from graft.use_cases.connections.data_directory import has_owner, require_data_directory
from graft.use_cases.connections.location import Location
from graft.utilities.safe_text import plain_text

COLUMNS = ("MEMBER", "MASTER KEY", "DATA KEY", "CREATED", "KEYS")


@click.group("keys")
def command() -> None:
    """Show or rotate the keys for encryption at rest."""


@command.command("status")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def status(as_json: bool, location: Location) -> int:
    """Show the keys of a data directory or, with --server, of every member. This needs no master key.

    Exits with 1 if a member does not respond.
    """
    if location.is_remote:
        return _print(call_cluster(location, lambda client: cluster_keys(location, client, rotate=False)), as_json)
    return _print(directory_keys(require_data_directory(location.data), rotate=False), as_json)


@command.command("rotate")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def rotate(as_json: bool, location: Location) -> int:
    """Start a new data key, and wrap all data keys with the current master key.

    This applies to a data directory or, with --server, to every member. It does not interrupt runs, and is safe to kill
    and repeat. Exits with 1 if a member could not be rotated.
    """
    if location.is_remote:
        return _print(call_cluster(location, lambda client: cluster_keys(location, client, rotate=True)), as_json)
    if has_owner(location.data):
        rotated = call_cluster(location, lambda client: client.rotate_keys())
        return _print({rotated.member: rotated}, as_json)
    return _print(directory_keys(require_data_directory(location.data), rotate=True), as_json)


def _print(report: KeyReport, as_json: bool) -> int:
    errors = {member: outcome for member, outcome in report.items() if isinstance(outcome, GraftError)}
    if as_json:
        out_json({"members": [_record(member, outcome) for member, outcome in report.items()]})
    else:
        rows = [[(plain_text(cell), "") for cell in (member, *_cells(outcome))] for member, outcome in report.items()]
        print_table(COLUMNS, rows, shrink_column=0)
        for member, error in errors.items():
            note(plain_text(f"{member}: {error}"))
    return exit_codes.FAILED if errors else exit_codes.SUCCEEDED


def _record(member: str, outcome: KeyStatus | GraftError) -> dict[str, Any]:
    if isinstance(outcome, GraftError):
        return {"member": member, "error": outcome.message}
    return asdict(outcome) | {"encrypted": bool(outcome.master_key), "error": None}


def _cells(outcome: KeyStatus | GraftError) -> tuple[str, ...]:
    if isinstance(outcome, GraftError):
        return "unknown", "-", "-", "-"
    if not outcome.master_key:
        return "not encrypted", "-", "-", "-"
    return outcome.master_key, outcome.data_key, formatting.timestamp(outcome.created_at), str(outcome.key_count)
