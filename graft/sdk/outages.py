"""The terms of a caller's `connect_timeout` and `timeout`, which sessions and direct starts both enforce."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from graft.errors import Unreachable
from graft.sdk.messages import NoResponse

PROBES_PER_TIMEOUT: Final = 4
PROBED_RUN: Final = "connection-probe"  # Every caller may read a run, and a missing one is a response too.
REPEAT_SECONDS: Final = 1.0  # before a call that the client has given up is repeated
RESPONSE_SECONDS: Final = 1.0  # that servers have to respond, however short a `timeout` is
IN_DOUBT_HINT: Final = "the call may still take effect; a start or a signal that has an `id` is safe to repeat"


def no_response_error(servers: Sequence[str]) -> NoResponse:
    return NoResponse(f"{', '.join(servers)}: no response within the `timeout`", servers[0])


def connect_timeout_error(servers: Sequence[str], seconds: float) -> Unreachable:
    return Unreachable(
        f"{', '.join(servers)}: no response within the `connect_timeout` of {seconds:g} s",
        address=servers[0],
        hint=IN_DOUBT_HINT,
    )
