"""`graft resources`: show resource usage."""

from __future__ import annotations

import click

from graft.api.json_records import resource_record
from graft.cli.options.location import location_options
from graft.cli.options.stale import stale_option
from graft.cli.read_session import read_or_stale
from graft.cli.render.activity import RESOURCE_COLUMNS, resource_row
from graft.cli.render.table import print_table
from graft.cli.render.terminal import note, out_json
from graft.use_cases.connections.location import Location


@click.command("resources")
@stale_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON Lines.")
@location_options
def command(stale: bool, as_json: bool, location: Location) -> None:
    """Show the usage, holders and queue lengths of pools, concurrency keys and machine resources."""
    resources = read_or_stale(location, lambda source: source.resources(), stale=stale, quiet=as_json)
    if as_json:
        for resource in resources:
            out_json(resource_record(resource, stale=stale))
    elif not resources:
        note("no pools or concurrency keys are in use")
    else:
        print_table(RESOURCE_COLUMNS, list(map(resource_row, resources)), shrink_column=5)
