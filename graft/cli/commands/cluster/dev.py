"""`graft dev`: run a local development cluster."""

from __future__ import annotations

from pathlib import Path

import click

from graft.cli.render.terminal import note
from graft.errors import UsageError

MAX_MEMBERS = 9


@click.command("dev", short_help="Run a local development cluster.")
@click.option("--members", default=3, show_default=True, metavar="N", help="Number of members (1 to 9).")
@click.option(
    "--data", default=".graft-dev", show_default=True, metavar="DIR", help="Directory for the cluster's data."
)
@click.option(
    "--restart", default="10s", show_default=True, metavar="TIME", help="Delay before restarting a dead member."
)
def command(members: int, data: str, restart: str) -> None:
    """Run a local development cluster, show its status and serve the web UI.

    Each member is a separate process with its own certificate, listening on loopback. In another terminal, run `.
    DIR/env` and then try `graft run flow.toml`, `graft member ls` or `kill -9 PID`. Dead members are restarted after a
    delay. Ctrl-C stops the cluster and preserves its data.
    """
    from graft.plan.types import parse_duration_seconds

    if not 1 <= members <= MAX_MEMBERS:
        raise UsageError(
            f"--members {members} is not between 1 and {MAX_MEMBERS}", hint="three members tolerate one failure"
        )
    try:
        delay = parse_duration_seconds(restart)
        if delay < 0:
            raise ValueError("must not be negative")
    except ValueError as error:
        raise UsageError(f"--restart {restart!r}: {error}", hint="expected a duration such as 10s") from None
    from graft.cli.render.dev_cluster import show_cluster
    from graft.use_cases.cluster.dev_cluster import MemberProcess, run_dev
    from graft.use_cases.connections.location import Location
    from graft.web.local import open_backend, open_local_web

    async def show(processes: list[MemberProcess], environment: Path, location: Location) -> None:
        async with open_backend(location, note) as backend, open_local_web(backend) as links:
            await show_cluster(processes, environment, links.owner)

    run_dev(Path(data), members, delay, show=show, notify=note)
    note("stopped; restart it with the same command")
