"""The interface from a member to the web front end, which is a higher layer and is therefore passed in."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

from attrs import frozen

from graft.api.membership import Membership
from graft.config import Settings
from graft.dispatch.run_environments import RunEnvironments
from graft.errors import UsageError
from graft.observability.audit import Audit
from graft.security.https import HttpsSecurity
from graft.security.tls import ClientSecurity
from graft.service.local import LocalService


@frozen
class WebHost:
    """A member that has joined its cluster. `address` and `security` let a client connect to it and to its peers."""

    settings: Settings
    service: LocalService
    membership: Membership
    environments: RunEnvironments
    address: str
    security: ClientSecurity | None
    audit: Audit


OpenWeb = Callable[[WebHost], AbstractAsyncContextManager[str]]
"""A function that serves `web.listen` for the duration of a block, and yields its URL."""


def load_https(settings: Settings, section: str = "web") -> HttpsSecurity | None:
    """Load the certificate of a section's listener, if it has one. Raises UsageError."""
    files = getattr(settings, section)
    return HttpsSecurity(files.cert_file, files.key_file, section) if files.cert_file else None


def check_web(settings: Settings, web: OpenWeb | None) -> None:
    """Raise UsageError before the member contacts its peers if it will be unable to serve `web.listen`."""
    if not settings.web.listen:
        return
    if web is None:
        hint = "pass `web=graft.web.member.open_member_web` to `Factory`"
        raise UsageError("`web.listen` is set, but this member has no web front end", hint=hint)
    load_https(settings)
