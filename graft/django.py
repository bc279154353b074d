"""An app for Django projects: each step has its own database connections, and tests use the test's.

Django keeps a connection per thread, and closes it at the end of a request. A step is not a request, and its thread is
not permanent, so a connection that outlived it would stay open unused, or be broken when the next step inherited it.
Connections are therefore closed after every step, whatever `CONN_MAX_AGE` is. Django's `pool` option makes that cheap.

The async ORM sends its queries to a thread of asgiref. Like Django's ASGI handler, each step gets a dedicated one.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any, Final

import trio

from graft.apps import app as generic
from graft.apps import logger
from graft.usercode import Context

try:
    from asgiref.sync import ThreadSensitiveContext, sync_to_async
    from django.conf import settings
    from django.db import connections
    from django.db.backends.base.base import BaseDatabaseWrapper
except ModuleNotFoundError as error:
    raise ModuleNotFoundError("graft.django needs Django: pip install django", name=error.name) from error

if TYPE_CHECKING:
    from graft.apps.attachment import ReleaseOffer

__all__ = ["App"]

TURN_POLL_SECONDS: Final = 0.005  # threads and event loops share the lock, so a loop cannot block on it
DEFAULT_POOL_SIZE: Final = 4  # psycopg's `min_size`, which is also the default of `max_size`
SMALL_POOL: Final = (
    "The pool of the database %r has %d connections, but the app %s runs up to %d steps, and each keeps its connection "
    "until it ends. Steps and requests may time out: raise the pool's `max_size`, or lower the app's `max_steps`."
)


class App(generic.App):
    """A `graft.App` whose tasks can use Django's ORM, sync or async. It takes the same arguments.

    Each step opens its own database connections, which are closed when it ends. Under `testing()`, steps use the
    test's connection if another one could not see its data, as in a `TestCase`. They then run one at a time.

    Example::

        app = graft.django.App("shop")

        @task
        def book(cents: int) -> int:
            return Entry.objects.create(cents=cents).pk

        @app.flow
        async def pay(cents: int) -> int:
            return await book(cents)
    """

    def __init__(self, name: str, **options: Any) -> None:
        super().__init__(name, **options)
        self._test = _TestConnections(())
        self.around_step(lambda _: _StepScope(self._test))
        self.around_step(self._async_orm_thread)

    @asynccontextmanager
    async def _async_orm_thread(self, _: Context) -> AsyncIterator[None]:
        """Give the async ORM a thread for this step. A `def` task needs one too, since it may return an awaitable."""
        if not _is_on_asyncio():  # The async ORM does not work under Trio.
            yield
            return
        async with ThreadSensitiveContext():
            if shared := self._test.shared():
                await sync_to_async(_adopt_connections)(shared)
            try:
                yield
            finally:
                await sync_to_async(_release_connections)(shared)  # noqa: ASYNC102  asyncio cancels only once

    def offer(self) -> ReleaseOffer:
        """Describe this release like any app, and warn about the connection pools that its steps can exhaust."""
        for alias, size in _pool_sizes():
            if size < self.max_steps:
                logger.warning(SMALL_POOL, alias, size, self.name, self.max_steps)
        return super().offer()

    def testing(self) -> generic.AppTest:
        """Enter the app on a private, temporary engine, with the databases of the current Django test."""
        return _DjangoTest(self)


class _TestConnections:
    """The connections of a test's thread, and a lock with which steps take turns on them. Empty outside a test."""

    def __init__(self, wrappers: Sequence[BaseDatabaseWrapper]) -> None:
        self._wrappers = wrappers
        self.turn = threading.Lock()
        self.has_ended = False
        for wrapper in wrappers:
            wrapper.inc_thread_sharing()

    def shared(self) -> list[BaseDatabaseWrapper]:
        """Return the connections that steps must use instead of their own."""
        # Others cannot see the rows of a `TestCase`, and do not wait for the locks of an in-memory database.
        return [wrapper for wrapper in self._wrappers if _is_in_test_case(wrapper) or _is_in_memory(wrapper)]

    def end(self, timeout_seconds: float) -> None:
        """Wait for a step whose thread still uses the connections, since it would write into the next test."""
        self.has_ended = True
        if not self.turn.acquire(timeout=timeout_seconds):
            raise RuntimeError(f"a step still uses the test's database, {timeout_seconds:g} s after the test ended")
        self.turn.release()

    def stop_sharing(self) -> None:
        for wrapper in self._wrappers:
            wrapper.dec_thread_sharing()


class _StepScope:
    """The outermost context manager of a step: `with` in its thread, or `async with` on the event loop."""

    def __init__(self, test: _TestConnections) -> None:
        self._test = test
        self._shared = test.shared()

    def __enter__(self) -> None:
        if self._shared:
            self._test.turn.acquire()
            self._check_test_is_running()
        _adopt_connections(self._shared)

    def __exit__(self, *exception: object) -> None:
        try:
            _release_connections(self._shared)
        finally:
            if self._shared:
                self._test.turn.release()

    async def __aenter__(self) -> None:
        if not _is_on_asyncio():
            self._shared = []
        if self._shared:
            while not self._test.turn.acquire(blocking=False):  # noqa: ASYNC110
                await asyncio.sleep(TURN_POLL_SECONDS)
            self._check_test_is_running()

    async def __aexit__(self, *exception: object) -> None:
        if self._shared:
            self._test.turn.release()

    def _check_test_is_running(self) -> None:
        if self._test.has_ended:
            self._test.turn.release()
            raise RuntimeError("the test ended before this step could use its database")


class _DjangoTest(generic.AppTest):
    """The context manager that `App.testing` returns."""

    _app: App

    def __enter__(self) -> generic.App:
        wrappers = connections.all()
        super().__enter__()
        self._app._test = _TestConnections(wrappers)
        return self._app

    def __exit__(self, *exception: object) -> None:
        with self._ending() as test:
            super().__exit__(*exception)
            test.end(self._app.drain_seconds)

    async def __aenter__(self) -> generic.App:
        # Django runs an async test on a loop in another thread, and `sync_to_async` leads back to the test's.
        wrappers = await sync_to_async(connections.all)() if _is_on_asyncio() else connections.all()
        await super().__aenter__()
        self._app._test = _TestConnections(wrappers)
        return self._app

    async def __aexit__(self, *exception: object) -> None:
        with self._ending() as test:
            await super().__aexit__(*exception)  # noqa: ASYNC102  leaving completes even if cancelled
            if _is_on_asyncio():
                await asyncio.to_thread(test.end, self._app.drain_seconds)  # noqa: ASYNC102  asyncio cancels only once
            else:
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(test.end, self._app.drain_seconds)

    @contextmanager
    def _ending(self) -> Iterator[_TestConnections]:
        test = self._app._test
        try:
            yield test
        finally:
            self._app._test = _TestConnections(())
            test.stop_sharing()


def _pool_sizes() -> Iterator[tuple[str, int]]:
    """Yield the alias and the maximum size of each PostgreSQL pool, without creating it."""
    if not settings.configured:
        return
    for alias, database in settings.DATABASES.items():
        pool = database.get("OPTIONS", {}).get("pool")
        if pool and connections[alias].vendor == "postgresql":
            options = pool if isinstance(pool, dict) else {}
            yield alias, options.get("max_size") or options.get("min_size", DEFAULT_POOL_SIZE)


def _adopt_connections(shared: Sequence[BaseDatabaseWrapper]) -> None:
    """Make this thread use the `shared` connections, and open new ones to the other databases."""
    _release_connections(shared)
    for wrapper in shared:
        connections[wrapper.alias] = wrapper


def _release_connections(shared: Sequence[BaseDatabaseWrapper]) -> None:
    """Close this thread's connections, except the `shared` ones, and forget them with their transaction state."""
    for wrapper in connections.all(initialized_only=True):
        del connections[wrapper.alias]
        if wrapper not in shared:
            wrapper.close()


def _is_in_test_case(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether `TestCase` has opened a transaction. One that the code under test opens stays private."""
    return any(block._from_testcase for block in wrapper.atomic_blocks[:1])


def _is_in_memory(wrapper: BaseDatabaseWrapper) -> bool:
    return bool(wrapper.vendor == "sqlite" and wrapper.is_in_memory_db())


def _is_on_asyncio() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
