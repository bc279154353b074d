"""Recognition of the connections that traced processes make to servers other than their own.

The tracer sees a call before it takes effect, and so knows neither its result nor the port that the kernel chooses.
The tables in `/proc/net` tell instead which socket, if any, listens at an address.
"""

from __future__ import annotations

import os
import re
import socket
import sys
from contextlib import suppress
from functools import cache
from itertools import islice
from typing import Final

from graft.platform.file_tracing import Tracees

_DNS_PORT: Final = 53
_LISTENING: Final = b"0A"
_PROTOCOL: Final = "system.sockprotoname"
_LOOKUPS_AND_LOGS: Final = re.compile(
    rb"/run/(\.?nscd|nslcd/|avahi-daemon/|(samba/)?winbindd/|systemd/(resolve|userdb|journal)/)|/sss/pipes/|/dev/log$"
)


class Sockets:
    """The sockets of the tracees. The methods inspect the suspended call, and raise OSError as `Tracees` does."""

    def __init__(self, tracees: Tracees) -> None:
        self._tracees = tracees
        self._own_inodes = set[int]()
        self._own_paths = set[bytes]()

    def note_call(self, action: str) -> str:
        """Note a `bind`, `listen` or `connect`. Return the address of the outside server that it reaches, if any."""
        descriptor = f"/proc/{self._tracees.thread}/fd/{self._tracees.arguments[0] & 0xFFFFFFFF}"
        if action != "connect":
            self._own_inodes.add(os.stat(descriptor).st_ino)
        if action == "listen":
            return ""
        address = self._tracees.socket_address()
        family = int.from_bytes(address[:2], sys.byteorder)
        if action == "bind":
            if family == socket.AF_UNIX:
                self._own_paths.add(self._resolve(address[2:]))
            return ""
        protocol = os.getxattr(descriptor, _PROTOCOL)
        if family == socket.AF_UNIX and protocol == _unix_stream_protocol():
            return self._find_unix_server(address[2:]).decode(errors="replace")
        if family in (socket.AF_INET, socket.AF_INET6) and b"TCP" in protocol:
            return self._find_tcp_server(family, address.ljust(24, b"\0"))
        return ""

    def _resolve(self, name: bytes) -> bytes:
        return os.path.realpath(self._tracees.absolute((None, None), name.partition(b"\0")[0]))

    def _find_unix_server(self, name: bytes) -> bytes:
        if name.startswith(b"\0"):  # An abstract name has no file.
            name = name.replace(b"\0", b"@")
            with open(f"/proc/{self._tracees.thread}/net/unix", "rb") as table:
                inodes = {int(row.split()[6]) for row in table if row.endswith(b" %b\n" % name)}
            return name if inodes and inodes.isdisjoint(self._own_inodes) else b""
        path = self._resolve(name)
        if path in self._own_paths or _LOOKUPS_AND_LOGS.search(path) or not os.path.exists(path):
            return b""
        return path

    def _find_tcp_server(self, family: int, address: bytes) -> str:
        port = int.from_bytes(address[2:4], "big")
        if port == _DNS_PORT:
            return ""
        packed = address[4:8] if family == socket.AF_INET else address[8:24]
        host = socket.inet_ntop(family, packed).removeprefix("::ffff:")
        # There is no listener at all while a command polls for the server that it has just started.
        if self._is_local(host, packed) and self._find_listeners(port) <= self._own_inodes:
            return ""
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

    def _is_local(self, host: str, packed: bytes) -> bool:
        if host.startswith("127.") or host in ("0.0.0.0", "::", "::1"):
            return True
        if ":" in host:
            with open(f"/proc/{self._tracees.thread}/net/if_inet6", "rb") as interfaces:
                return packed.hex().encode() in interfaces.read()
        with suppress(FileNotFoundError), open(f"/proc/{self._tracees.thread}/net/fib_trie", "rb") as routes:
            return b" %b /32 host LOCAL" % host.encode() in b" ".join(routes.read().split())
        return False

    def _find_listeners(self, port: int) -> set[int]:
        """Return the inodes of the sockets that listen on a TCP port."""
        inodes = set()
        for name in ("tcp", "tcp6"):
            with suppress(FileNotFoundError), open(f"/proc/{self._tracees.thread}/net/{name}", "rb") as table:
                for row in islice(table, 1, None):
                    _, local, _, state, *_, inode = row.split()[:10]
                    if state != _LISTENING:  # The listeners come first, and the rest can be long.
                        break
                    if local.endswith(b":%04X" % port):
                        inodes.add(int(inode))
        return inodes


@cache
def _unix_stream_protocol() -> bytes:
    """Return the kernel's name for it, which depends on its version."""
    with socket.socket(socket.AF_UNIX) as sample:
        return os.getxattr(sample.fileno(), _PROTOCOL)
