"""The life of a child, whether it is a new interpreter or a fork: enter the lifespan, and serve the parent."""

from __future__ import annotations

import io
import socket
import sys
from collections.abc import Callable
from concurrent.futures import Future

from graft.api import exit_codes
from graft.apps.app import App
from graft.apps.children.messages import Setup, StartFailed
from graft.apps.children.parent import ParentLink
from graft.apps.loading import load_object
from graft.apps.standalone import run_worker
from graft.errors import GraftError
from graft.programs.start_up import make_lifespan


class _Disconnection:
    """The only `StopRequests` of a child. It ignores signals, since its parent gets them too, and drains it."""

    def __init__(self, closed: Future[None]) -> None:
        self._closed = closed
        self._stop: Callable[[], None] = lambda: None

    def listen(self, on_first: Callable[[], None], on_second: Callable[[], None]) -> None:
        self._stop = on_first
        self._closed.add_done_callback(lambda _: self._stop())


def serve_parent(channel: socket.socket, get_app: Callable[[Setup], App]) -> int:
    """Run tasks until the parent closes the socket, and return the exit code."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # A process that is killed does not flush its output.
    with channel:
        try:
            parent = ParentLink(channel)
        except EOFError:
            return exit_codes.SUCCEEDED
        try:
            _work(get_app(parent.setup), parent)
        except GraftError as error:
            parent.send(StartFailed(error.message))
            return exit_codes.FAILED
    return exit_codes.SUCCEEDED


def _work(app: App, parent: ParentLink) -> None:
    setup = parent.setup
    app.max_steps = 1
    app._presence.location_override = setup.location
    app._presence.parent = parent
    lifespan = None if setup.lifespan is None else make_lifespan(setup.lifespan, load_object(setup.lifespan), app)
    run_worker(app, lifespan, _Disconnection(parent.closed), notify=lambda _: None)
