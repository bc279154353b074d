"""`graft dismiss`: clear the notices of runs, and stop listing them as failing."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from graft.api import exit_codes
from graft.api.operations import Dismiss
from graft.api.run_query import FAILING, RunQuery
from graft.cli.options.common import reason_option
from graft.cli.options.location import location_options
from graft.cli.options.runs import RunName
from graft.cli.render.terminal import note
from graft.errors import RunConflict, UsageError
from graft.use_cases.flows.loading import flow_name
from graft.use_cases.interrupts import Interrupts
from graft.use_cases.location import Location
from graft.use_cases.runs import resolve_run_id

if TYPE_CHECKING:
    from graft.api.protocol import Service


@click.command("dismiss")
@click.argument("runs", metavar="[RUN...]", nargs=-1, type=RunName())
@click.option("--flow", metavar="FLOW", help="Dismiss every failing run of FLOW (a name or a file).")
@reason_option()
@location_options
def command(runs: tuple[str, ...], flow: str | None, reason: str, location: Location) -> int:
    """Dismiss failed runs, and runs with notices, that need no more attention.

    They leave the web UI's Overview and `graft runs --where failing`, for all users. They keep their status, and are
    listed again if a retry fails. Their notices leave the inbox.
    """
    from graft.cli.session import run_with_service

    if bool(flow) == bool(runs):
        raise UsageError("specify either runs or --flow")
    query = RunQuery(name=flow_name(flow), hooks=True, where=FAILING) if flow else None
    remaining: list[str] = []  # Resolved once, so that `last` means the same run after a reconnect.

    async def body(service: Service) -> int:
        if not remaining and query is not None:
            remaining.extend([run.run_id async for run in service.find(query)])
        elif not remaining:
            remaining.extend(dict.fromkeys([await resolve_run_id(service, run) for run in runs]))
        if not remaining:
            note(f"{flow} has no failing runs")
        code = exit_codes.SUCCEEDED
        while remaining:
            try:
                await service.submit(Dismiss(remaining[0], reason))
            except RunConflict as error:
                note(f"error: {error.message}")
                code = exit_codes.FAILED
            else:
                note(f"dismissed {remaining[0]}")
            del remaining[0]
        return code

    with Interrupts() as interrupts:
        return run_with_service(location, interrupts, body)
