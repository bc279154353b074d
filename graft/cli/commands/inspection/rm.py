"""`graft rm` and `graft prune`: remove finished runs."""

from __future__ import annotations

from collections.abc import Sequence

import click

from graft.api.protocol import Service
from graft.cli.options.cluster import call_service
from graft.cli.options.common import reason_option
from graft.cli.options.location import location_options
from graft.cli.options.runs import runs_argument
from graft.cli.render.terminal import note, out, out_json
from graft.errors import UsageError
from graft.plan.quantities import duration_ms
from graft.platform.wall_clock import now_ms
from graft.use_cases.connections.location import Location
from graft.use_cases.operations.runs import check_removable, prune_runs, remove_runs, resolve_run_id, runs_to_prune


@click.command("rm")
@runs_argument()
@reason_option()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def command(runs: tuple[str, ...], reason: str, as_json: bool, location: Location) -> int:
    """Remove finished runs with their results, history and logs. This cannot be undone.

    RUN is an id, an id prefix, `@ALIAS` or `last`. Nothing is removed if any of the runs is active; use `graft cancel`
    first. The id of a removed run can be reused with `--id`. The user and the reason are recorded in `audit.log` in the
    data directory.
    """
    run_ids: list[str] = []  # resolved once, so that `last` means the same run after a reconnect

    async def body(engine: Service) -> None:
        if not run_ids:
            run_ids[:] = dict.fromkeys([await resolve_run_id(engine, run) for run in runs])
            for run_id in run_ids:
                check_removable(await engine.get(run_id))
        await remove_runs(engine, run_ids, reason)
        _print_removed(run_ids, dry_run=False, as_json=as_json)

    return call_service(location, body)


@click.command("prune")
@click.option("--older-than", metavar="TIME", help="Only runs that finished at least this long ago: 30d, 12h, 1h 30m.")
@click.option("--keep", type=click.IntRange(min=0), metavar="N", help="Keep the newest N runs, regardless of age.")
@click.option("--flow", metavar="NAME", help="Only runs of this flow.")
@click.option("--dry-run", is_flag=True, help="Only list what would be removed.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def prune(
    older_than: str | None, keep: int | None, flow: str | None, dry_run: bool, as_json: bool, location: Location
) -> int:
    """Remove finished runs with their results, history and logs. This cannot be undone.

    Pass --older-than, --keep or both. Active runs are neither removed nor counted. A run is kept while
    another has yet to read its outcome, or while it has notices in the inbox.
    """
    if older_than is None and keep is None:
        raise UsageError("no runs selected", hint="pass --older-than 30d, --keep 100, or both")
    age_ms = 0 if older_than is None else _milliseconds(older_than)
    removed: list[str] = []

    async def body(engine: Service) -> None:
        finished_before = now_ms() - age_ms
        old = runs_to_prune(await engine.list(), finished_before, keep or 0, flow)
        if dry_run:
            removed[:] = [run.run_id for run in old]
        else:
            removed.extend(await prune_runs(engine, [run.run_id for run in old], note))
        if dry_run and not as_json:
            for run in old:
                out(f"{run.run_id}  {run.name}  {run.status}")
        _print_removed(removed, dry_run=dry_run, as_json=as_json)

    return call_service(location, body)


def _milliseconds(text: str) -> int:
    """Parse a duration. The unit is required, because misreading a bare `30` would delete runs irreversibly."""
    try:
        return int(duration_ms(text))
    except ValueError as error:
        raise UsageError(f"--older-than: {text} is {error}", hint="30d, 12h or 1h 30m") from None


def _print_removed(removed: Sequence[str], *, dry_run: bool, as_json: bool) -> None:
    if as_json:
        out_json({"removed": list(removed), "dry_run": dry_run})
        return
    runs = f"{len(removed)} run{'' if len(removed) == 1 else 's'}"
    note(f"would remove {runs}" if dry_run else f"removed {runs}")
