"""The example executor, which is unreachable while the file `outage` exists next to its directory.

With `outage-connect` it cannot be opened, and with `outage-store` its default store is unreachable. With
`unconditional-store`, Graft wins every claim.
"""

from contextlib import asynccontextmanager
from pathlib import Path

from graft_detached import DetachedExecutor, Settings

from graft.executors.interface import Unavailable
from graft.executors.jobs.directory_store import DirectoryStore

__all__ = ["Settings", "open_executor"]


@asynccontextmanager
async def open_executor(settings, context):
    directory = Path(settings.directory)
    if directory.with_name("outage-connect").exists():
        refuse()
    executor = OutageExecutor(directory, context.stop_grace_seconds)
    if directory.with_name("outage-store").exists():
        executor.default_store = UnreachableStore()
    if directory.with_name("unconditional-store").exists():
        executor.default_store = UnconditionalStore(directory.with_name("store"))
    yield executor


def refuse(*args, **kwargs):
    raise Unavailable("connection refused")


class UnreachableStore:
    url = "unreachable://"

    def __getattr__(self, name):
        return refuse


class UnconditionalStore(DirectoryStore):
    def claim(self, name, content):
        self.put(name, content)
        return content


class OutageExecutor(DetachedExecutor):
    def __getattribute__(self, name):
        if name in ("submit", "watch", "cancel", "clean_up") and self.jobs.parent.with_name("outage").exists():
            refuse()
        return super().__getattribute__(name)
