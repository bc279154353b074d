"""Request ids, which tie log records to the gRPC or HTTP request that caused them."""

from __future__ import annotations

import itertools
import os
import re
from contextvars import ContextVar
from typing import Final

REQUEST_ID_HEADER: Final = "x-request-id"

request_id: Final[ContextVar[str]] = ContextVar("graft_request_id", default="")

_VALID_ID: Final = re.compile(r"[A-Za-z0-9_.:-]{1,128}")
_process_id: Final = os.urandom(6).hex()
_numbers: Final = itertools.count(1)


def start_request(proposed: object = None) -> None:
    """Set the current task's request id to the one that the client proposed, if valid, or else to a new one."""
    if isinstance(proposed, str) and _VALID_ID.fullmatch(proposed):
        request_id.set(proposed)
    else:
        request_id.set(f"{_process_id}-{next(_numbers)}")
