"""The messages between Graft, the scheduler plugin and the workers.

A request is `(epoch, method, arguments)`, and a response is `(kind, value)`. Both are MessagePack rather than pickles,
so Graft's Python version need not match the cluster's. The epoch identifies one life of the scheduler.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from attrs import field, frozen
from msgspec import convert, msgpack

from graft.executors.interface import JobRejected, Unavailable, parsing

PROTOCOL: Final = "graft-1"  # the name of the plugin and its handlers; change it along with the messages
WORKER_PYTHON: Final = "dask-worker-python"  # in a command, the interpreter of whichever worker runs it
CPU: Final = "graft-millicpu"
MEMORY: Final = "graft-memory"


@frozen
class JobSpec:
    """The inputs of a job on a worker. `environment` replaces the worker's variables unless it is None."""

    owner: str
    key: str
    command: tuple[str, ...]
    resources: dict[str, int]
    grace_seconds: float
    secrets: dict[str, str] = field(repr=False)
    environment: dict[bytes, bytes] | None = field(repr=False)


class SchedulerRestarted(Unavailable):
    """The request was meant for an earlier scheduler, and had no effect."""


def dask_resources(resources: Mapping[str, int]) -> dict[str, int]:
    """Translate Graft's resource names into Dask's."""
    names = {"cpu": CPU, "memory": MEMORY, "gpu": "GPU"}
    return {names.get(name, name): amount for name, amount in resources.items() if amount}


def task_key(key: str) -> str:
    """Return the key of a job's Dask task."""
    return f"graft-{key}"


def envelope(message: object) -> Any:
    """Encode a request as a memoryview, whose content does not appear even in Dask's debug log."""
    from distributed.protocol.serialize import to_serialize

    return to_serialize(memoryview(msgpack.encode(message)))


async def send_request(scheduler: Any, epoch: str, method: str, *arguments: object) -> Any:
    """Call the plugin through a Dask RPC object, under asyncio. Raises OSError, Unavailable or JobRejected."""
    return decode_response(await getattr(scheduler, PROTOCOL)(request=envelope((epoch, method, arguments))))


def validate_result[T](value: object, expected: type[T]) -> T:
    """Convert the value of a response to the expected type. Raises Unavailable."""
    with parsing("the response of the Dask scheduler"):
        return convert(value, expected)


def decode_response(response: bytes | None) -> Any:
    """Return a response's value or raise its error. None is also what a scheduler without the plugin responds."""
    if response is None:
        raise SchedulerRestarted("the Dask scheduler has restarted")
    kind, value = msgpack.decode(response)
    if kind != "ok":
        raise JobRejected(value) if kind == "rejected" else Unavailable(value)
    return value
