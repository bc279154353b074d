"""`graft cache`: list or clear cached results."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from graft import formatting
from graft.api.json_records import cached_record
from graft.cli.options.cluster import call_service
from graft.cli.options.location import location_options
from graft.cli.options.stale import stale_option
from graft.cli.read_session import read_or_stale
from graft.cli.render.table import print_table
from graft.cli.render.terminal import note, out_json
from graft.errors import UsageError
from graft.platform.wall_clock import now_ms
from graft.use_cases.connections.location import Location

if TYPE_CHECKING:
    from graft.api.protocol import Service
    from graft.api.resources import CachedView
    from graft.cli.render.styles import Span

HEAD = ("NODE", "SOURCE", "AGE", "TTL", "BYTES")


@click.group("cache")
def command() -> None:
    """List or clear cached results.

    NODE is FLOW/NODE as shown by `ls`, or a flow name to select all its nodes.
    """


@command.command("ls")
@click.argument("node", metavar="[NODE]", required=False, default="")
@stale_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON Lines.")
@location_options
def show(node: str, stale: bool, as_json: bool, location: Location) -> None:
    """List cached results, newest first, optionally only those of NODE."""
    results = read_or_stale(location, lambda source: source.cached(node.rstrip("/")), stale=stale, quiet=as_json)
    if as_json:
        for result in results:
            out_json(cached_record(result, stale=stale))
        return
    if not results:
        note("no results are cached")
        return
    now = now_ms()
    print_table(HEAD, [_row(result, now) for result in results], shrink_column=1)


def _row(result: CachedView, now: int) -> list[Span]:
    left = result.until - now
    return [
        (result.node, ""),
        (f"{result.run_id}/{result.path}", "dim"),
        (formatting.duration(max(0, now - result.made_at)), ""),
        (formatting.duration(left) if left > 0 else "expired", "" if left > 0 else "dim"),
        (str(result.size), "dim"),
    ]


@command.command("rm")
@click.argument("nodes", nargs=-1, metavar="[NODE…]")
@click.option("--all", "everything", is_flag=True, help="Clear the whole cache.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def remove(nodes: tuple[str, ...], everything: bool, as_json: bool, location: Location) -> int:
    """Clear the cached results of NODE, so that it runs next time. Existing runs keep their results."""
    if bool(nodes) == everything:
        raise UsageError("pass either NODE or --all")
    if not all(node.strip("/") for node in nodes):  # an unset shell variable must not clear everything
        raise UsageError("NODE is empty", hint="use --all to clear the whole cache")

    async def body(engine: Service) -> None:
        count = sum([await engine.uncache(node.rstrip("/")) for node in nodes or ("",)])
        if as_json:
            out_json({"forgotten": count})
        else:
            note(f"cleared {count} result{'' if count == 1 else 's'}")

    return call_service(location, body)
