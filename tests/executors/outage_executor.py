"""The example executor, which is unreachable while the file `outage` exists next to its directory."""

from contextlib import asynccontextmanager
from pathlib import Path

from graft_detached import DetachedExecutor, Settings

from graft.executors.interface import Unavailable

__all__ = ["Settings", "open_executor"]


@asynccontextmanager
async def open_executor(settings, context):
    yield OutageExecutor(Path(settings.directory), context.grace_seconds)


class OutageExecutor(DetachedExecutor):
    def __getattribute__(self, name):
        if name in ("submit", "watch", "cancel", "clean_up") and self.jobs.parent.with_name("outage").exists():
            raise Unavailable("connection refused")
        return super().__getattribute__(name)
