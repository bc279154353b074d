"""The choice of a `JobStore` by URL."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path
from typing import Final

from graft.errors import UsageError
from graft.executors.interface import JobStore
from graft.executors.jobs.directory_store import DirectoryStore

MODULES: Final = {
    **dict.fromkeys(("s3", "gs", "az"), "graft.executors.jobs.object_store"),
    "dask-store": "graft.executors.dask.store",
}
"""The module that has an `open_store(url)` for each scheme."""


def open_store(url: str) -> JobStore:
    """Open the store at a URL or an absolute path, without any request. Raises UsageError."""
    if url.startswith(("/", "file:///")):
        return DirectoryStore(Path(url.removeprefix("file://")))
    if (module := MODULES.get(url.partition(":")[0])) is None:
        raise UsageError(f"{url!r} is not a job store", hint="use an absolute path, or an s3://, gs:// or az:// URL")
    store: JobStore = import_module(module).open_store(url)
    return store
