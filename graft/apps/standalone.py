"""A process that does nothing but work for an app: `graft worker`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, suppress
from functools import partial
from typing import Final, Protocol

from graft.apps.app import App
from graft.programs.start_up import Lifespan
from graft.sdk.apps import describe_location

LOG_FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"


class StopRequests(Protocol):
    """A source of requests to stop, such as `graft.use_cases.connections.interrupts.Interrupts`."""

    def listen(self, on_first: Callable[[], None], on_second: Callable[[], None]) -> None:
        """Replace the callbacks for the first and the second request."""


def run_worker(app: App, lifespan: Lifespan | None, interrupts: StopRequests, notify: Callable[[str], None]) -> None:
    """Work until a signal arrives, with async tasks on an asyncio loop in this thread. A second one cancels steps."""
    with ExitStack() as stack:
        if not isinstance(lifespan, AbstractAsyncContextManager | None):
            # Outside the event loop, where frameworks such as Django allow blocking calls.
            stack.enter_context(lifespan)
            lifespan = None
        app._check_set_up()
        with suppress(asyncio.CancelledError):
            asyncio.run(_work(app, lifespan, interrupts, notify))


async def _work(
    app: App,
    lifespan: AbstractAsyncContextManager[object] | None,
    interrupts: StopRequests,
    notify: Callable[[str], None],
) -> None:
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    assert task is not None, "`asyncio.run` makes a task"
    stop_requested = asyncio.Event()

    def schedule(callback: Callable[[], object]) -> None:
        with suppress(RuntimeError):  # The loop has closed.
            loop.call_soon_threadsafe(callback)

    interrupts.listen(partial(schedule, task.cancel), app._presence.cancel_steps)
    async with AsyncExitStack() as stack:
        if lifespan is not None:
            await stack.enter_async_context(lifespan)
        logging.basicConfig(level=logging.INFO, format=LOG_FORMAT)  # This does nothing if the app has a handler.
        if not app._presence.is_entered:  # The lifespan of a web application enters it.
            await stack.enter_async_context(app)
        # From here on the lifespan must exit normally, since its cleanup may not be in a `finally` block.
        interrupts.listen(partial(schedule, stop_requested.set), app._presence.cancel_steps)
        queues = f"; queues: {', '.join(app.queues)}" if app.queues else ""
        notify(f"working for {app.name}, release {app.release}, at {describe_location(app.location)}{queues}")
        await stop_requested.wait()
        notify(f"stopping: running steps have {app.drain_seconds:g} s to finish; a second signal cancels them")
