"""`graft failover`: move a cluster to its standby region."""

from __future__ import annotations

import click

from graft.cli.commands.cluster.forced_failover import forced_options
from graft.cli.commands.cluster.member import json_option
from graft.cli.options.cluster import call_cluster
from graft.cli.options.location import location_options
from graft.cli.options.times import timeout_option
from graft.cli.render.terminal import note, out, out_json
from graft.use_cases.cluster.members import fail_over
from graft.use_cases.connections.location import Location
from graft.utilities.safe_text import plain_text


@click.command("failover", short_help="Move a cluster to its standby region.")
@click.argument("regions", metavar="[REGION]...", nargs=-1)
@timeout_option("30m", "Maximum wait for replication and running steps.")
@click.option("--allow-missing-files", is_flag=True, help="Do not wait for stored files that cannot be copied.")
@json_option
@location_options
@forced_options
def command(
    regions: tuple[str, ...], seconds: float, allow_missing_files: bool, as_json: bool, location: Location
) -> None:
    """Make the standbys in each REGION voters, and the voters in all other regions standbys.

    Nothing is lost, and running steps finish where they are. Once the command succeeds, the old region can be stopped.
    If it is interrupted or times out (exit code 1), run it again.

    If the primary is lost, stop one standby and run this on its machine with --force, which first shows what may be
    lost. Then use --rejoin on the other members, and finally --resume, which also follows `graft restore`.
    """
    text = call_cluster(
        location, lambda client: fail_over(client, regions, seconds, note, allow_missing_files=allow_missing_files)
    )
    if as_json:
        out_json({"regions": sorted(set(regions)), "text": text})
    else:
        out(plain_text(text))
