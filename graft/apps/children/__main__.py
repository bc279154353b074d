"""The entry point of a child: `python -m graft.apps.children`, with a socket as stdin."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from concurrent.futures import Future

from graft.api import exit_codes
from graft.apps.children.messages import StartFailed
from graft.apps.children.parent import ParentLink
from graft.apps.loading import load_app, load_object
from graft.apps.standalone import run_worker
from graft.errors import GraftError
from graft.platform.system import tune_memory
from graft.programs.start_up import make_lifespan
from graft.worker.hosts.__main__ import install_signal_handlers, take_channel


class _Disconnection:
    """The only `StopRequests` of a child. It ignores signals, since its parent gets them too, and drains it."""

    def __init__(self, closed: Future[None]) -> None:
        self._closed = closed
        self._stop: Callable[[], None] = lambda: None

    def listen(self, on_first: Callable[[], None], on_second: Callable[[], None]) -> None:
        self._stop = on_first
        self._closed.add_done_callback(lambda _: self._stop())


def _work(parent: ParentLink) -> None:
    setup = parent.setup
    sys.path[:] = setup.import_path
    app = load_app(setup.target)
    if app._code_digest() != setup.code_digest:
        raise GraftError("the files of the flows, or Graft's version, have changed since the worker started")
    if app.release != setup.release:
        raise GraftError(f"importing the app again gave the release {app.release} instead of {setup.release}")
    app.max_steps = 1
    app.presence.location_override = setup.location
    app.presence.parent = parent
    lifespan = None if setup.lifespan is None else make_lifespan(setup.lifespan, load_object(setup.lifespan), app)
    run_worker(app, lifespan, _Disconnection(parent.closed), notify=lambda _: None)


def main() -> int:
    install_signal_handlers()
    tune_memory()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # A process that is killed does not flush its output.
    with take_channel() as channel:
        try:
            parent = ParentLink(channel)
        except EOFError:
            return exit_codes.SUCCEEDED
        try:
            _work(parent)
        except GraftError as error:
            parent.send(StartFailed(error.message))
            return exit_codes.FAILED
    return exit_codes.SUCCEEDED


if __name__ == "__main__":
    sys.exit(main())
