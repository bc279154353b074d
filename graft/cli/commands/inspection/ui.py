"""`graft ui`: serve the web UI and the HTTP API."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from graft.api.deployments import ScheduleQuery
from graft.cli.options.location import location_options
from graft.cli.read_session import run_until_interrupted
from graft.cli.render.terminal import flush, note, out
from graft.errors import StorageError
from graft.use_cases.connections.data_directory import has_scheduler
from graft.use_cases.connections.location import Location

if TYPE_CHECKING:
    from graft.web.backend import Backend

NO_SCHEDULER: Final = (
    "no scheduler is running for {data}, so its schedules and triggers are inactive; "
    "`graft deploy FLOW --detach{flags}` starts one, as does the first action here (with a basic environment)"
)


@click.command("ui")
@click.option(
    "--listen",
    metavar="HOST:PORT",
    help="Address to listen on (default: a free port on 127.0.0.1).",
)
@click.option(
    "--allow-host", "hosts", multiple=True, metavar="NAME", help="Accept this host name in URLs. May be repeated."
)
@click.option("--open", "in_browser", is_flag=True, help="Open the UI in your browser, signed in.")
@location_options
def command(listen: str | None, hosts: tuple[str, ...], in_browser: bool, location: Location) -> None:
    """Serve the web UI and the HTTP API until Ctrl-C.

    The link on standard output is read-only: anyone who has it can read the runs. A second link, on standard error,
    works once and signs you in to start and operate runs.

    In a data directory, those runs get this command's environment and execute in the background, as with `graft run
    --detach`. With --server, actions use your certificate's name and roles.
    """

    async def main() -> None:
        import trio

        from graft.web.local import open_backend, open_local_web

        async with open_backend(location, note) as backend, open_local_web(backend, listen, hosts) as links:
            out(links.shared)
            flush()
            note(f"that link is read-only; to start and operate runs, sign in once with {links.owner}")
            if await _lacks_scheduler(backend, location):
                note(NO_SCHEDULER.format(data=location.data, flags=location.flags))
            note("serving the web UI; press Ctrl-C to stop")
            if in_browser:
                await _show_in_browser(links.owner)
            await trio.sleep_forever()

    run_until_interrupted(main)


async def _show_in_browser(link: str) -> None:
    """Open a link through a private file, since other users can read a command line. It lasts until cancellation."""
    import html
    import tempfile
    import webbrowser

    import trio

    with tempfile.NamedTemporaryFile(prefix="graft-ui-", suffix=".html", buffering=0) as page:
        page.write(f'<!doctype html><meta http-equiv="refresh" content="0; url={html.escape(link)}">'.encode())
        await trio.to_thread.run_sync(webbrowser.open, Path(page.name).as_uri(), abandon_on_cancel=True)
        await trio.sleep_forever()


async def _lacks_scheduler(backend: Backend, location: Location) -> bool:
    from graft.web.backend import ANONYMOUS

    if location.is_remote or has_scheduler(location.data):
        return False
    try:
        async with backend.reading(ANONYMOUS) as reader:
            schedules = await reader.schedules("", ScheduleQuery(limit=1))
            return bool(schedules) or any(flow.trigger_count for flow in await reader.deployments())
    except StorageError:  # the pages report it
        return False
