"""The location of the Unix socket on which the owner of a data directory listens."""

from __future__ import annotations

from contextlib import AbstractContextManager
from pathlib import Path

from graft.platform.sockets import socket_address
from graft.storage.failures import stat_or_none
from graft.storage.lock import SOCKET_NAME


def has_socket(data: Path) -> bool:
    """Return whether the socket file exists. Raises StorageError if the directory is inaccessible."""
    return stat_or_none(data, data / SOCKET_NAME) is not None


def short_path(data: Path) -> AbstractContextManager[str]:
    """Provide an address for the socket, however long the path of `data` is."""
    return socket_address(data / SOCKET_NAME)
