"""The default job store of an existing cluster, which lives in the scheduler's memory.

Runners reach it through a Unix socket of their worker, so they need neither Dask nor its TLS keys.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

from msgspec import msgpack

from graft.executors.dask.messages import decode_response, validate_result
from graft.executors.interface import JobRejected, Unavailable
from graft.executors.layout import outcomes_directory, request_name

SOCKET_VARIABLE: Final = "GRAFT_DASK_SOCKET"
MAX_OBJECT_BYTES: Final = 16 << 20
MAX_TOTAL_BYTES: Final = 256 << 20
ADVICE: Final = "set the executor's `store` to a shared directory or object storage"


class StoredObjects:
    """The scheduler's side of the store."""

    def __init__(self, max_bytes: int = MAX_TOTAL_BYTES) -> None:
        self._objects: dict[str, bytes] = {}
        self._free_bytes = max_bytes

    def put(self, name: str, content: bytes) -> None:
        growth = len(content) - len(self._objects.get(name, b""))
        is_outcome = name.startswith(outcomes_directory(name.partition("/")[0]))  # the work is done: never drop it
        if growth > self._free_bytes and not is_outcome:
            raise JobRejected(f"the {MAX_TOTAL_BYTES >> 20} MiB job store on the Dask scheduler is full; {ADVICE}")
        self._objects[name] = content
        self._free_bytes -= growth

    def claim(self, name: str, content: bytes) -> bytes:
        if name not in self._objects:
            self._free_bytes -= len(content)
        return self._objects.setdefault(name, content)

    def claim_and_get(self, name: str, content: bytes, other: str) -> tuple[bytes, bytes | None]:
        return self.claim(name, content), self.get(other)

    def get(self, name: str) -> bytes | None:
        return self._objects.get(name)

    def names(self, prefix: str) -> list[str]:
        directory = f"{prefix.rstrip('/')}/".lstrip("/")
        return [name for name in self._objects if name.startswith(directory)]

    def remove(self, names: Collection[str]) -> None:
        for name in names:
            self._free_bytes += len(self._objects.pop(name, b""))


class SchedulerStore:
    """A `JobStore` that calls the methods of `StoredObjects` through `request(method, *arguments)`."""

    url = "dask-store:"

    def __init__(self, request: Callable[..., Any]) -> None:
        self._request = request

    def put(self, name: str, content: bytes | Path) -> None:
        size = content.stat().st_size if isinstance(content, Path) else len(content)
        if size > MAX_OBJECT_BYTES:
            limit = f"the job store on the Dask scheduler takes at most {MAX_OBJECT_BYTES >> 20} MiB"
            raise JobRejected(f"a file or value has {size:,} bytes, but {limit}; {ADVICE}")
        self._request("put", name, content.read_bytes() if isinstance(content, Path) else content)

    def claim(self, name: str, content: bytes) -> bytes:
        return cast(bytes, self._request("claim", name, content))

    def get(self, name: str) -> bytes | None:
        return cast("bytes | None", self._request("get", name))

    def download(self, name: str, target: Path) -> None:
        if (content := self.get(name)) is None:
            raise FileNotFoundError(f"{name} is not in the job store on the Dask scheduler")
        target.write_bytes(content)

    def names(self, prefix: str) -> list[str]:
        return validate_result(self._request("names", prefix), list[str])

    def remove(self, names: Collection[str]) -> None:
        if names:
            self._request("remove", list(names))


class _RunnerStore(SchedulerStore):
    """A runner's view. It reads its request right after its claim, so one round trip serves both."""

    _prefetched: tuple[str, bytes | None] | None = None

    def claim(self, name: str, content: bytes) -> bytes:
        request = request_name(*name.split("/")[:2])
        winner, prefetched = self._request("claim_and_get", name, content, request)
        self._prefetched = request, prefetched
        return cast(bytes, winner)

    def get(self, name: str) -> bytes | None:
        prefetched, self._prefetched = self._prefetched, None
        return prefetched[1] if prefetched and prefetched[0] == name else super().get(name)


def open_store(url: str) -> SchedulerStore:
    """Open the store from a job runner."""
    if SOCKET_VARIABLE not in os.environ:
        raise Unavailable(f"only jobs on a Dask worker can open {url}")
    return _RunnerStore(partial(_request_through_worker, os.environ[SOCKET_VARIABLE]))


def _request_through_worker(path: str, method: str, *arguments: object) -> Any:
    try:
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as responses:
            connection.connect(path)
            connection.sendall(msgpack.encode((method, arguments)))
            connection.shutdown(socket.SHUT_WR)
            return decode_response(responses.read())
    except (OSError, ValueError) as error:
        raise Unavailable(f"cannot reach the job store through the Dask worker: {error}") from error
