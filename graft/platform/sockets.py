"""Unix socket addresses and peer credentials."""

from __future__ import annotations

import os
import socket
import struct
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from graft.platform import LINUX

MAX_SOCKET_PATH: Final = 107 if LINUX else 103  # bytes in `sun_path`
_SOL_LOCAL, _LOCAL_PEERCRED, _LOCAL_PEERPID = 0, 1, 2  # sys/un.h on macOS
_XUCRED: Final = struct.Struct("IIh16I")  # version, user, group count, groups


@contextmanager
def socket_address(path: Path) -> Iterator[str]:
    """Yield an address for a socket file, through an alias of its directory if the path is too long."""
    if len(os.fsencode(path)) <= MAX_SOCKET_PATH:
        yield str(path)
    elif LINUX and os.path.isdir("/proc/self/fd"):
        descriptor = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            yield f"/proc/self/fd/{descriptor}/{path.name}"
        finally:
            os.close(descriptor)
    else:
        with tempfile.TemporaryDirectory(prefix="graft-", dir="/tmp") as private:  # TMPDIR may itself be long
            os.symlink(path.parent.absolute(), f"{private}/link")
            yield f"{private}/link/{path.name}"


def peer_credentials(sock: socket.socket) -> tuple[int, int]:
    """Return the UID and PID at the other end of a socket that only its owner can open. The PID is 0 if unknown."""
    if LINUX:
        pid, uid, _ = struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i")))
        return uid, pid
    with suppress(OSError, struct.error):
        uid = _XUCRED.unpack(sock.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED.size))[1]
        return uid, sock.getsockopt(_SOL_LOCAL, _LOCAL_PEERPID)
    return os.getuid(), 0


def join_host_port(host: str, port: int) -> str:
    """Format `host:port`, bracketing an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
