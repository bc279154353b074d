"""`graft worker`: run the steps of an app in a process of their own."""

from __future__ import annotations

import atexit
import gc
import os
import signal
import sys
import threading
from contextlib import ExitStack, closing, nullcontext, suppress
from pathlib import Path

import click
from click.core import ParameterSource

from graft.api import exit_codes
from graft.cli.options.location import location_options, with_app_location
from graft.cli.render.errors import report
from graft.cli.render.terminal import flush, note
from graft.errors import GraftError, UsageError
from graft.platform import LINUX
from graft.platform.system import tune_memory
from graft.use_cases.connections.interrupts import Interrupts
from graft.use_cases.connections.location import Location


@click.command("worker")
@click.argument("target", metavar="MODULE:APP")
@click.option(
    "--queue",
    "queue_lists",
    multiple=True,
    metavar="NAME",
    help="Serve only this queue; repeat it, or use commas (default: the app's queues, or else all).",
)
@click.option(
    "--max-steps",
    type=click.IntRange(min=1),
    metavar="N",
    help="Steps to run at a time (default: --processes, or else the app's).",
)
@click.option(
    "--processes", type=click.IntRange(min=1), metavar="N", help="Run each task alone in one of N child processes."
)
@click.option(
    "--max-tasks", type=click.IntRange(min=1), metavar="N", help="Replace a child process after it has run N tasks."
)
@click.option(
    "--preload",
    is_flag=True,
    envvar="GRAFT_PRELOAD",
    show_envvar=True,
    help="Fork the child processes after importing the app, so that they share its memory.",
)
@click.option("--drain", metavar="DURATION", help="How long to wait for running steps on exit (default: the app's).")
@click.option(
    "--lifespan",
    metavar="MODULE:NAME",
    help="A sync or async context manager to work inside, or a function that returns one.",
)
@click.option("--candidate", is_flag=True, help="If the release is new, take no runs until `graft release` says so.")
@click.option("--probes", metavar="HOST:PORT", help="Serve /livez and /readyz over HTTP on this address.")
@location_options
@click.pass_context
def command(
    ctx: click.Context,
    target: str,
    queue_lists: tuple[str, ...],
    max_steps: int | None,
    processes: int | None,
    max_tasks: int | None,
    preload: bool,
    drain: str | None,
    lifespan: str | None,
    candidate: bool,
    probes: str | None,
    location: Location,
) -> int:
    """Run the flows and tasks of a `graft.App` until stopped.

    MODULE:APP names the app, as in shop.flows:app. It is imported from the current directory or the environment. A
    location on the command line overrides the app's. Async tasks run on an asyncio loop, and other tasks in threads.
    With --processes, a task that crashes, hangs or holds the GIL affects no other task.

    SIGTERM or Ctrl-C waits for the running steps, and then exits with code 0. A second signal cancels them. Either
    way, unfinished runs continue on other workers.
    """
    from graft.apps.app import parse_drain
    from graft.apps.loading import load_app, load_object
    from graft.apps.standalone import run_worker
    from graft.plan.named_queues import parse_queues
    from graft.programs.start_up import make_lifespan

    if max_tasks is not None and processes is None:
        raise UsageError("--max-tasks applies only to child processes", hint="add --processes N")
    # The variable may be set for all of a project's workers, including those without children.
    if preload and processes is None and ctx.get_parameter_source("preload") is ParameterSource.COMMANDLINE:
        raise UsageError("--preload applies only to child processes", hint="add --processes N")
    is_forking = preload and processes is not None
    if is_forking and not LINUX:
        note("warning: --preload has no effect, because forking is safe only on Linux; each child imports the app")
        is_forking = False
    drain_seconds = None if drain is None else parse_drain(drain)
    queues = parse_queues([name for names in queue_lists for name in names.split(",")] or None)
    tune_memory()
    atexit.unregister(gc.freeze)  # A task may leave a file open that only the garbage collector flushes.

    # Children repeat the import, so they need the state from before it.
    environment = dict(os.environb)
    import_path = tuple(sys.path)
    directory = Path.cwd()
    failures: list[GraftError] = []

    def stop_with(error: GraftError) -> None:
        if not (failures or interrupts.count):
            failures.append(error)
            os.kill(os.getpid(), signal.SIGTERM)

    with Interrupts() as interrupts, ExitStack() as stack:
        preloader = None
        if is_forking:
            from graft.apps.children.preload.start import Preloader

            preloader = Preloader()
        with nullcontext() if preloader is None else preloader.watching():
            app = load_app(target, names_receivers=True)
        app._presence.location_override = with_app_location(ctx, location, app._location_arguments)
        if app._presence.is_entered and (queues or processes or candidate):
            option = "--queue" if queues else "--processes" if processes else "--candidate"
            hint = "let the worker or its --lifespan enter the app"
            raise UsageError(f"{option} cannot apply, because importing {target} enters the app", hint=hint)
        app.candidate |= candidate
        app.queues = queues or app.queues
        app.max_steps = max_steps or processes or app.max_steps
        if drain_seconds is not None:
            app.drain_seconds = drain_seconds
        if processes is not None:
            from graft.apps.children.messages import Setup
            from graft.apps.children.pool import PoolOptions

            template = None
            if preloader is not None:
                try:
                    template = stack.enter_context(closing(preloader.fork_template(app, target, lifespan)))
                except GraftError as error:
                    _exit_despite_threads(error)
                    raise
            setup = Setup(target, lifespan, import_path, app.location, app.release, app._code_digest())
            options = PoolOptions(processes, max_tasks, setup, environment, directory, stop_with, template)
            app._presence.children = options
        if probes is not None:
            from graft.apps.probes import serve_probes

            addresses = stack.enter_context(serve_probes(probes, app._presence))
            note(f"serving /livez and /readyz on {', '.join(addresses)}")
        manager = None if lifespan is None else make_lifespan(lifespan, load_object(lifespan), app)
        run_worker(app, manager, interrupts, note)
    if failures:
        raise failures[0]
    return exit_codes.SUCCEEDED


def _exit_despite_threads(error: GraftError) -> None:
    """Report an error and exit now if the import has left a thread for which the interpreter would wait."""
    if all(thread.daemon or thread is threading.current_thread() for thread in threading.enumerate()):
        return
    code = report(error)
    with suppress(Exception):
        flush()
    os._exit(code)
