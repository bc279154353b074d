"""Running the body of a read-only command against a data directory or a cluster.

For a data directory, the coroutine is driven without an event loop, so that `graft show` need not import Trio.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, aclosing, asynccontextmanager, contextmanager, nullcontext
from functools import partial
from typing import Any

from graft.api.protocol import RunReader
from graft.cli.render.terminal import flush
from graft.errors import GraftError
from graft.namespaces import DEFAULT_NAMESPACE
from graft.platform.wall_clock import now_ms
from graft.use_cases.connections.data_directory import require_data_directory
from graft.use_cases.connections.location import Location
from graft.use_cases.connections.stored_runs import StoredRuns
from graft.utilities.coroutines import Suspended, run_sync

FLUSH_TIMEOUT_SECONDS = 2.0  # time to wait for recent writes, which the owner flushes four times per second


def read[T](location: Location, body: Callable[[RunReader], Coroutine[Any, Any, T]]) -> T:
    """Run `body` with read-only access to `location`. Raises UsageError if the data directory does not exist."""
    if location.is_remote:
        return run_async(lambda: _read_remote(location, body, stale=False))
    with stored_runs(location.data, FLUSH_TIMEOUT_SECONDS, namespace=location.namespace, as_recorded=True) as source:
        return _run_without_loop(body(source))


def read_or_stale[T](
    location: Location, body: Callable[[RunReader], Coroutine[Any, Any, T]], *, stale: bool, quiet: bool
) -> T:
    """Run `body` like `read`, with support for `--stale`. `quiet` suppresses the staleness warning."""
    from graft.cli.options.stale import check_stale, suggesting_stale

    check_stale(stale, location)
    if not location.is_remote:
        with stored_runs(location.data, FLUSH_TIMEOUT_SECONDS, namespace=location.namespace) as source:
            return _run_without_loop(body(source))
    with suggesting_stale():
        return run_async(lambda: _read_remote(location, body, stale=stale, quiet=quiet))


async def _read_remote[T](
    location: Location, body: Callable[[RunReader], Coroutine[Any, Any, T]], *, stale: bool, quiet: bool = False
) -> T:
    from graft.cli.options.stale import warn_stale

    async with location.client(stale=stale) as client:
        if stale and not quiet:
            await client.members()  # connect first, so that the warning names the member that responds
            warn_stale(client)
        return await body(client)


@asynccontextmanager
async def open_sources(
    location: Location, *, stale: bool = False
) -> AsyncIterator[Callable[[], AbstractContextManager[RunReader]]]:
    """Yield a function that opens the runs for one poll. A data directory can change owners between polls."""
    if not location.is_remote:
        require_data_directory(location.data)
        yield partial(stored_runs, location.data, namespace=location.namespace)
        return
    async with location.client(stale=stale) as client:
        yield lambda: nullcontext(client)


@contextmanager
def stored_runs(
    data: str, patience_seconds: float = 0.0, *, namespace: str = DEFAULT_NAMESPACE, as_recorded: bool = False
) -> Iterator[RunReader]:
    """Open the runs of a data directory. Unless `as_recorded`, expired waits appear as timed out."""
    from graft.service.queries.history import open_history

    with open_history(require_data_directory(data), patience_seconds) as history:
        history.expired_by = 0 if as_recorded else now_ms()
        yield StoredRuns(data, history, flush, namespace)


def run_async[T](main: Callable[[], Coroutine[Any, Any, T]]) -> T:
    import trio

    return trio.run(main)


def run_until_interrupted(main: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run `main` until SIGINT or SIGTERM, which count as a normal exit."""
    from graft.platform.system import tune_memory

    async def guarded() -> None:
        import signal

        import trio

        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async with trio.open_nursery() as nursery:

                async def leave() -> None:
                    await anext(signals)
                    nursery.cancel_scope.cancel()

                nursery.start_soon(leave)
                await main()

    tune_memory()  # the command may run for days
    run_async(guarded)


def _run_without_loop[T](body: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, without an event loop."""
    try:
        return run_sync(body)
    except Suspended:
        raise GraftError("this command cannot run directly on a data directory") from None


async def collect[T](lines: AsyncGenerator[T], predicate: Callable[[T], bool] = lambda _: True) -> list[T]:
    async with aclosing(lines) as stream:
        return [line async for line in stream if predicate(line)]
