"""`graft quota`: show the usage of a namespace."""

from __future__ import annotations

import attrs
import click

from graft.api.protocol import Service
from graft.cli.options.cluster import call_service
from graft.cli.options.location import location_options
from graft.cli.render.terminal import out, out_json
from graft.plan.quantities import render_size
from graft.use_cases.connections.location import Location


@click.command("quota")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def command(as_json: bool, location: Location) -> int:
    """Show a namespace's usage and quotas."""

    async def body(service: Service) -> None:
        quota = await service.quota()
        if as_json:
            out_json({"type": "quota"} | attrs.asdict(quota))
        else:
            max_stored = render_size(quota.max_stored_bytes) if quota.max_stored_bytes else "unlimited"
            out(f"namespace    {quota.namespace}")
            out(f"active runs  {quota.active_runs} of {quota.max_active_runs or 'unlimited'}")
            out(f"stored       {render_size(quota.stored_bytes)} of {max_stored}")

    return call_service(location, body)
