"""The member that a call is meant for, which travels in the `graft-member` metadata.

Each member alone holds its live logs, heartbeats and attached workers, but a client may reach only one address. It
therefore names the member, and the one that it has reached relays the call (`graft.member.server.relay`).

An older server would ignore the metadata and respond with its own data. As with a namespace, the client adds a suffix
to the method's name, which such a server rejects as unknown.
"""

from __future__ import annotations

from typing import Final

from graft.transport.headers import PACKAGE, Headers

HEADER: Final = "graft-member"
SUFFIX: Final = "OnMember"

RELAYED_METHODS: Final = ("Logs", "SliceLogs", "Summary", "Progress", "Workers")
"""The methods of `Workflows` that can be relayed.

The second hop uses the relaying member's certificate, so a response must not depend on the caller's identity or roles.
"""
PLAIN_PATHS: Final = {
    f"/{PACKAGE}.Workflows/{name}{SUFFIX}": f"/{PACKAGE}.Workflows/{name}" for name in RELAYED_METHODS
}


def add_member(headers: Headers, member: str) -> Headers:
    """Return the request headers for a call that is meant for `member`, or for any member if that is empty."""
    if not member or not dict(headers)[":path"].startswith(f"/{PACKAGE}."):  # A health check is for the server itself.
        return headers
    return [*((name, value + SUFFIX if name == ":path" else value) for name, value in headers), (HEADER, member)]
