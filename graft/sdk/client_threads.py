"""The caller's client threads: one for each server, or owner of a data directory, that it calls.

A thread runs Trio with an ordinary client (`client_loop`). Outside the main thread, Trio installs no signal handler and
no wakeup descriptor. The thread also imports the client, so that the first call does not block the caller's event loop.

We rejected sending calls over the stream of an app's worker. A process that has not entered the app has none, and the
member would need a second place for authorization, auditing and rate limits.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from graft.sdk.call_queue import CallQueue, PendingCall
from graft.sdk.messages import Call, Deliver, caller_error, shut_down_error
from graft.storage.lock import SOCKET_NAME
from graft.use_cases.connections.location import Location


class Endpoint(NamedTuple):
    """A location, and for a data directory the identity of its owner's socket file.

    An open connection would otherwise keep reaching the old owner of a directory that was deleted and created again.
    """

    location: Location
    socket_id: tuple[int, int] | None = None


def find_endpoint(location: Location) -> Endpoint | None:
    """Return the endpoint of a data directory, or None if it has no socket."""
    try:
        status = os.stat(f"{location.data}/{SOCKET_NAME}")
    except OSError:
        return None
    return Endpoint(location, (status.st_ino, status.st_ctime_ns))


class ClientThreads:
    """The client threads of this caller. It is thread-safe, and a forked caller starts without any."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget the threads, which a fork has left behind."""
        self._lock = threading.RLock()
        self._threads: dict[Endpoint, tuple[threading.Thread, CallQueue]] = {}
        self._pid = os.getpid()

    def _reset_if_forked(self) -> None:
        # uWSGI forks without running Python's hooks.
        if self._pid == os.getpid():
            return
        if self._threads:
            # This is Trio's own hook, which has no public name. Without it, work goes to threads that no longer exist.
            with suppress(KeyError, AttributeError):
                sys.modules["trio._core._thread_cache"].clear_worker_threads()
        self.reset()

    def submit(self, endpoint: Endpoint, call: Call, deliver: Deliver) -> Callable[[], None]:
        """Start a call, and return the function that cancels it."""
        self._reset_if_forked()
        pending = PendingCall(call, deliver)
        with self._lock:
            _, queue = self._threads.get(endpoint, (None, None))
            if queue is None or not queue.put(pending):
                queue = CallQueue()
                queue.put(pending)
                thread = threading.Thread(
                    target=_run, args=(endpoint.location, queue), name="graft client", daemon=True
                )
                thread.start()
                self._threads = {key: entry for key, entry in self._threads.items() if entry[0].is_alive()}
                self._threads[endpoint] = thread, queue
        return partial(queue.cancel, pending)

    def shutdown(self) -> None:
        """End the waits, finish the other calls, and wait for the threads to exit."""
        self._reset_if_forked()
        with self._lock:
            threads = list(self._threads.values())
            self._threads = {}
        for _, queue in threads:
            queue.close()
        for thread, _ in threads:
            thread.join()


def _run(location: Location, queue: CallQueue) -> None:
    error: Exception = shut_down_error()
    try:
        from graft.sdk.client_loop import serve_calls

        serve_calls(location, queue)
    except Exception as raised:
        error = caller_error(raised)
    finally:
        queue.fail_remaining(error)


client_threads: Final = ClientThreads()
atexit.register(client_threads.shutdown)
os.register_at_fork(after_in_child=client_threads.reset)
