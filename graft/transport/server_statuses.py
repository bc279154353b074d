"""The gRPC status and message with which a server reports an error to generic clients."""

from __future__ import annotations

import re
from urllib.parse import unquote

from grpclib.const import Status
from grpclib.metadata import encode_grpc_message

from graft import errors
from graft.errors import GraftError, Rejected
from graft.transport.statuses import truncate

MAX_STATUS_BYTES = 1536  # of `grpc-message`, percent-encoded
# The first matching class wins.
STATUSES: tuple[tuple[type[GraftError], Status], ...] = (
    (errors.UnknownFlow, Status.NOT_FOUND),
    (errors.UnknownRun, Status.NOT_FOUND),
    (errors.RunConflict, Status.FAILED_PRECONDITION),
    (errors.UsageError, Status.INVALID_ARGUMENT),
    (errors.ExpressionError, Status.INVALID_ARGUMENT),
    (errors.PlanError, Status.INVALID_ARGUMENT),
    (errors.StoreFull, Status.RESOURCE_EXHAUSTED),
    (errors.Denied, Status.PERMISSION_DENIED),
    (errors.Unreachable, Status.UNAVAILABLE),
    (errors.GraftError, Status.INTERNAL),
)
REASONS: dict[str, Status] = {  # by `Rejected.reason`
    errors.NoRoom.REASON: Status.RESOURCE_EXHAUSTED,
    "version_too_old": Status.FAILED_PRECONDITION,
    "overloaded": Status.RESOURCE_EXHAUSTED,
    "rate_limited": Status.RESOURCE_EXHAUSTED,
    "too_large": Status.INVALID_ARGUMENT,
    "invalid": Status.INVALID_ARGUMENT,
}


def error_to_status(error: GraftError) -> Status:
    if isinstance(error, Rejected):
        return REASONS.get(error.reason, Status.UNAVAILABLE)
    return next(status for kind, status in STATUSES if isinstance(error, kind))


def status_message(text: str) -> str:
    """Truncate `text` to fit `grpc-message`."""
    encoded = encode_grpc_message(truncate(text, MAX_STATUS_BYTES))[:MAX_STATUS_BYTES]
    return unquote(re.sub(r"%.?$", "", encoded), errors="ignore")
