"""Calls to methods that older members do not implement."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from graft.client.calls import ClientCalls
from graft.errors import Denied, GraftError, UsageError, too_old
from graft.transport.compatibility import RELEASE_CLUSTER_VERSION
from graft.transport.proto import graft_pb2 as pb

T = TypeVar("T")


async def call_since(calls: ClientCalls, since: int, call: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `call`. Raises Rejected if it failed because the cluster version is below `since`."""
    try:
        return await call()
    except GraftError as error:
        if type(error) not in (GraftError, Denied, UsageError):  # how the releases report an unknown method
            raise
        problem = error
    version = (await calls("Cluster", "Status", pb.StatusRequest())).cluster_version
    is_incompatible = version == RELEASE_CLUSTER_VERSION and isinstance(problem, UsageError)  # which it explains
    raise too_old(version, since) if version < since and not is_incompatible else problem
