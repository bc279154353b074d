"""Attribution of operations in a run's history, such as `by ann: wrong file`.

The name comes from the client certificate or the local user account. Clients cannot choose it.
"""

from __future__ import annotations

from typing import Final

from graft.errors import UsageError
from graft.statuses import BY

MAX_REASON: Final = 300  # characters
UNNAMED: Final = "a person"


def format_attribution(by: str, reason: str = "") -> str:
    """Format an attribution. Raises UsageError if the reason is too long."""
    reason = " ".join(reason.split())
    if len(reason) > MAX_REASON:
        raise UsageError(f"the reason has {len(reason)} characters; the limit is {MAX_REASON}")
    return f"{BY}{by or UNNAMED}" + (f": {reason}" if reason else "")


def format_deployment_note(by: str, reason: str = "") -> str:
    """Format the attribution of a deployment or a release, which a script is as likely to make as a person."""
    return format_attribution(by or "an unnamed client", reason)
