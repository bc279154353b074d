"""Peer messages and client calls over gRPC, plus an in-memory network for tests.

Importing the package itself does not load Trio, asyncio, grpclib or protobuf.
"""

from typing import TYPE_CHECKING

from graft.transport.limits import Limits
from graft.utilities.lazy_imports import lazy_exports

if TYPE_CHECKING:
    from graft.transport.memory import MemoryNetwork, MemoryTransport

__all__ = ["Limits", "MemoryNetwork", "MemoryTransport"]
__getattr__ = lazy_exports(__name__, {"memory": ["MemoryNetwork", "MemoryTransport"]})
