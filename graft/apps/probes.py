"""The liveness and readiness probes of `graft worker`.

They have a dedicated thread, so that they respond during a slow lifespan and can report a blocked event loop. Liveness
does not depend on the cluster: a restart would not end an outage, and would discard the steps that outlast it.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from typing import Final

import trio
from starlette.responses import Response

from graft.apps.presence import Presence
from graft.apps.worker_thread import Loop
from graft.transport.http.limits import HttpLimits
from graft.transport.http.probes import ReadOnlyEndpoints, probe_response
from graft.transport.http.server import open_http

BLOCKED_SECONDS: Final = 60.0


class _Probes:
    def __init__(self, presence: Presence) -> None:
        self._presence = presence
        self._pinged_at: dict[Loop, float] = {}  # the loops that have yet to respond

    async def live(self) -> Response:
        worker = self._presence.worker
        loops = {} if worker is None else {"async tasks": worker.loop, "the worker": worker.own_loop}
        blocked = [name for name, loop in loops.items() if self._is_blocked(loop)]
        return probe_response([f"the event loop of {name} is blocked" for name in blocked])

    def _is_blocked(self, loop: Loop) -> bool:
        """Return whether a loop has left the ping of an earlier probe unanswered for too long, or else ping it."""
        if loop is None:
            return False
        if (pinged_at := self._pinged_at.get(loop)) is not None:
            return time.monotonic() - pinged_at >= BLOCKED_SECONDS
        self._pinged_at[loop] = time.monotonic()
        respond = partial(self._pinged_at.pop, loop)
        try:
            if isinstance(loop, trio.lowlevel.TrioToken):
                loop.run_sync_soon(respond)
            else:
                loop.call_soon_threadsafe(respond)
        except RuntimeError:  # The loop has ended, so it will count as blocked unless the worker is exiting.
            pass
        return False

    async def ready(self) -> Response:
        worker = self._presence.worker
        reason = "the app is not entered" if worker is None else worker.unready_reason()
        return probe_response([reason] if reason else [])


@contextmanager
def serve_probes(listen: str, presence: Presence) -> Iterator[tuple[str, ...]]:
    """Serve `/livez` and `/readyz` on HOST:PORT, and yield the bound addresses. Raises GraftError."""
    probes = _Probes(presence)
    started: Future[tuple[tuple[str, ...], Callable[[], None]]] = Future()

    async def serve() -> None:
        stopped = trio.Event()
        try:
            async with open_http(listen, "--probes") as listener:
                listener.serve(ReadOnlyEndpoints({"/livez": probes.live, "/readyz": probes.ready}), HttpLimits())
                token = trio.lowlevel.current_trio_token()
                started.set_result((listener.addresses, lambda: token.run_sync_soon(stopped.set)))
                await stopped.wait()
        except Exception as error:
            if started.done():
                raise
            started.set_exception(error)

    thread = threading.Thread(target=trio.run, args=(serve,), name="graft probes", daemon=True)
    thread.start()
    addresses, stop = started.result()
    try:
        yield addresses
    finally:
        if thread.is_alive():
            stop()
        thread.join()
