"""`graft dismiss`: clear the notices of runs, and stop listing them as failing."""

from __future__ import annotations

import click
from attrs import evolve

from graft.api import exit_codes
from graft.api.operations import Dismiss
from graft.api.protocol import Service
from graft.cli.options.cluster import call_service
from graft.cli.options.common import reason_option
from graft.cli.options.location import location_options
from graft.cli.options.run_filters import (
    Selector,
    ended_before_option,
    json_option,
    reject_bulk_options,
    selector_options,
)
from graft.cli.options.runs import runs_argument
from graft.cli.render.terminal import note
from graft.errors import RunConflict
from graft.use_cases.connections.location import Location
from graft.use_cases.operations.runs import resolve_run_id


@click.command("dismiss")
@runs_argument(required=False)
@selector_options("failing run")
@ended_before_option
@reason_option()
@json_option
@location_options
def command(runs: tuple[str, ...], selector: Selector, reason: str, as_json: bool, location: Location) -> int:
    """Dismiss failed runs, and runs with notices, that need no more attention.

    They leave the web UI's Overview and `graft runs --where failing`, for all users. They keep their status, and are
    listed again if a retry fails. Their notices leave the inbox.

    Instead of RUN, select many failing runs as in `graft cancel`. With --flow alone, the command does not ask.
    """
    if selector.is_bulk(has_runs=bool(runs)):
        return _dismiss_matching(selector, reason, location, as_json=as_json)
    reject_bulk_options({"--json": as_json})
    remaining: list[str] = []  # Resolved once, so that `last` means the same run after a reconnect.

    async def body(service: Service) -> int:
        if not remaining:
            remaining.extend(dict.fromkeys([await resolve_run_id(service, run) for run in runs]))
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

    return call_service(location, body)


def _dismiss_matching(selector: Selector, reason: str, location: Location, *, as_json: bool) -> int:
    from graft.cli.bulk import act_on_matching
    from graft.use_cases.bulk.actions import dismiss_action

    flow = selector.filters.flow
    is_direct = list(selector.filters.given) == ["--flow"] and not selector.waiting
    return act_on_matching(
        dismiss_action(reason, live=selector.waiting),
        evolve(selector, hooks=selector.hooks or flow is not None),  # FLOW may be a hook.
        location,
        as_json=as_json,
        is_direct=is_direct,
        if_empty=f"{flow} has no failing runs" if is_direct else "",
    )
