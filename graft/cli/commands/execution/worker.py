"""`graft worker`: run the steps of an app in a process of their own."""

from __future__ import annotations

import atexit
import gc

import click

from graft.api import exit_codes
from graft.app.interrupts import Interrupts
from graft.app.location import Location
from graft.cli.options.location import location_options, with_app_location
from graft.cli.render.terminal import note
from graft.platform.system import tune_memory


@click.command("worker")
@click.argument("target", metavar="MODULE:APP")
@click.option(
    "--max-steps", type=click.IntRange(min=1), metavar="N", help="Steps to run at a time (default: the app's)."
)
@click.option("--drain", metavar="DURATION", help="How long to wait for running steps on exit (default: the app's).")
@click.option(
    "--lifespan",
    metavar="MODULE:NAME",
    help="A sync or async context manager to work inside, or a function that returns one.",
)
@location_options
@click.pass_context
def command(
    ctx: click.Context, target: str, max_steps: int | None, drain: str | None, lifespan: str | None, location: Location
) -> int:
    """Run the flows and tasks of a `graft.App` until stopped.

    MODULE:APP names the app, as in shop.flows:app. It is imported from the current directory or the environment. A
    location on the command line overrides the app's. Async tasks run on an asyncio loop, and other tasks in threads.

    SIGTERM or Ctrl-C waits for the running steps, and then exits with code 0. A second signal cancels them. Either
    way, unfinished runs continue on other workers.
    """
    from graft.guest.app import parse_drain
    from graft.guest.loading import load_app, load_object
    from graft.guest.standalone import make_lifespan, run_worker

    drain_seconds = None if drain is None else parse_drain(drain)
    tune_memory()
    atexit.unregister(gc.freeze)  # A task may leave a file open that only the garbage collector flushes.
    with Interrupts() as interrupts:
        app = load_app(target)
        app.presence.location_override = with_app_location(ctx, location, app.location_arguments)
        if max_steps is not None:
            app.max_steps = max_steps
        if drain_seconds is not None:
            app.drain_seconds = drain_seconds
        manager = None if lifespan is None else make_lifespan(lifespan, load_object(lifespan), app)
        run_worker(app, manager, interrupts, note)
    return exit_codes.SUCCEEDED
