"""Parsing of member addresses: `HOST:PORT` or `unix:PATH`, optionally separated by commas."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_address

from graft.errors import UsageError


def parse_addresses(texts: Iterable[str]) -> tuple[str, ...]:
    """Split, deduplicate and validate addresses. Raises UsageError if one is malformed or there are none."""
    addresses = dict.fromkeys(part.strip() for text in texts for part in text.split(","))
    addresses.pop("", None)
    if not addresses:
        raise UsageError("no server address was specified", hint="expected HOST:PORT")
    return tuple(validate_address(address) for address in addresses)


def validate_address(address: str) -> str:
    if address.startswith("unix:"):
        if len(address) == len("unix:"):
            raise UsageError("unix: has no path", hint="expected unix:/path/to/socket")
        return address
    host, colon, port = address.rpartition(":")
    if "://" in address or "/" in address:
        raise UsageError(f"{address!r} is not a server address", hint="expected HOST:PORT, without a scheme")
    if not colon or not host or port.endswith("]"):
        raise UsageError(f"{address!r} is not a server address: it has no port", hint="expected HOST:PORT")
    if not (port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise UsageError(f"{address!r} is not a server address: {port!r} is not a port", hint="expected 1 to 65535")
    if ":" in host and not (host.startswith("[") and host.endswith("]")):
        raise UsageError(f"{address!r} is not a server address", hint="write an IPv6 address as [::1]:7400")
    return address


def is_local(address: str) -> bool:
    """Return whether the address is on this machine."""
    if address.startswith("unix:"):
        return True
    host = address.rpartition(":")[0].strip("[]")
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
