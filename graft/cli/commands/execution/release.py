"""`graft release`: show, ramp, promote and roll back the releases of an app."""

from __future__ import annotations

import click

from graft.api.protocol import RunReader, Service
from graft.cli.options.cluster import call_service
from graft.cli.options.common import reason_option
from graft.cli.options.location import location_options
from graft.cli.read_session import read
from graft.cli.render.apps import app_record, print_releases
from graft.cli.render.terminal import out_json
from graft.errors import UsageError
from graft.use_cases.connections.location import Location


@click.command("release")
@click.argument("app")
@click.argument("release", required=False)
@click.option("--percent", type=click.IntRange(0, 100), metavar="N", help="Give RELEASE only N% of the new runs.")
@reason_option("the flows' versions")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def command(app: str, release: str | None, percent: int | None, reason: str, as_json: bool, location: Location) -> int:
    """Show the releases of APP, or make RELEASE the current one.

    Choosing an earlier release rolls back, and choosing the current one abandons the candidate. Either withdraws the
    release that loses its runs: it finishes those that it has, and gets no others.
    """

    async def show(reader: RunReader) -> None:
        view = next((view for view in await reader.apps() if view.name == app), None)
        if view is None:
            raise UsageError(f"there is no app {app!r:.80}", hint="`graft status` lists the apps")
        if as_json:
            out_json(app_record(view))
        else:
            print_releases(view, await reader.workers())

    async def change(service: Service) -> None:
        assert release is not None
        if percent is None:
            await service.choose_release(app, release, reason)
        else:
            await service.ramp_release(app, release, percent)
        await show(service)

    if release is not None:
        return call_service(location, change)
    if percent is not None:
        raise UsageError("--percent needs a release", hint=f"use `graft release {app} RELEASE --percent {percent}`")
    read(location, show)
    return 0
