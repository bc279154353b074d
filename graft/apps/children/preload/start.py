"""The worker's start with `--preload`: watch the import, check that a fork is safe, and fork the template."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from graft.apps.app import App
from graft.apps.children.preload.forks import Inheritance, find_files, flush_files, read_positions, run_fork
from graft.apps.children.preload.leftovers import Leftovers
from graft.apps.children.preload.random_state import RandomState
from graft.apps.children.preload.telemetry import find_batch_processors
from graft.apps.children.preload.template import Template
from graft.apps.loading import load_object
from graft.errors import GraftError, UsageError
from graft.sdk.client_threads import client_threads
from graft.sdk.direct.routes import routes
from graft.utilities.lazy_imports import import_lazy_modules


class Preloader:
    """The observer of the app's import. Create it before that."""

    def __init__(self) -> None:
        self._leftovers = Leftovers()
        self._random_state = RandomState()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Return the context in which to import everything that the children share."""
        with self._leftovers.watching_imports(), self._random_state.watching_seeds():
            yield

    def fork_template(self, app: App, target: str, lifespan: str | None) -> Template:
        """Start the template. Raises UsageError if the import has left a thread or a connection open."""
        with self.watching():
            app._code_digest()  # A Django app discovers its modules on first use.
            if lifespan is not None:
                load_object(lifespan)
        import_lazy_modules()  # Otherwise each child would have its own copies.
        # The import may have enqueued a task. The next call connects again.
        routes.shutdown()
        client_threads.shutdown()
        for processor in find_batch_processors().values():
            processor.force_flush()  # Otherwise its thread could connect between the check and the fork.
        gc.collect()  # This closes the connections that nothing refers to.
        if leftovers := self._leftovers.describe():
            message = f"--preload cannot fork children, because importing {target} has left these open:"
            hint = "close them after use, or open them in a task or in the --lifespan, which each child enters"
            raise UsageError("\n  ".join([message, *leftovers]), hint=hint)

        objects = gc.get_objects()
        self._random_state.find_bit_generators(objects)
        files = find_files(objects)
        del objects
        flush_files(files)  # Otherwise each child would write the same data again.
        inheritance = Inheritance(app, self._random_state, read_positions(self._leftovers.descriptors()), files)
        gc.freeze()  # A collection writes to every object that it visits, which would copy their pages.
        try:
            return Template(partial(run_fork, inheritance))
        except OSError as error:
            raise GraftError(f"cannot fork the template process of --preload: {error}") from None
