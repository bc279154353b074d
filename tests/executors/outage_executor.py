"""The example executor, which is unreachable while the file `outage` exists next to its directory.

With `outage-connect` it cannot be opened, and with `outage-store` its default store is unreachable.
"""

from contextlib import asynccontextmanager
from pathlib import Path

from graft_detached import DetachedExecutor, Settings

from graft.executors.interface import Unavailable

__all__ = ["Settings", "open_executor"]


@asynccontextmanager
async def open_executor(settings, context):
    directory = Path(settings.directory)
    if directory.with_name("outage-connect").exists():
        refuse()
    executor = OutageExecutor(directory, context.stop_grace_seconds)
    if directory.with_name("outage-store").exists():
        executor.default_store = UnreachableStore()
    yield executor


def refuse(*args, **kwargs):
    raise Unavailable("connection refused")


class UnreachableStore:
    url = "unreachable://"

    def __getattr__(self, name):
        return refuse


class OutageExecutor(DetachedExecutor):
    def __getattribute__(self, name):
        if name in ("submit", "watch", "cancel", "clean_up") and self.jobs.parent.with_name("outage").exists():
            refuse()
        return super().__getattribute__(name)
