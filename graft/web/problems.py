"""Error responses in the problem details format of RFC 9457."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from http import HTTPStatus
from itertools import islice
from typing import Final

from attrs import asdict, frozen
from starlette.responses import Response

from graft import errors
from graft.errors import GraftError
from graft.namespaces import SELECT_HINT
from graft.transport.rate_limits import RATE_LIMITED

PROBLEM_JSON: Final = "application/problem+json"
MAX_DETAIL_CHARS: Final = 4096
MAX_FIELD_ERRORS: Final = 100

# The service words its hints for the command line, and only their text survives a call to another member. These
# (pattern, replacement) pairs apply in order. Commands without a route, such as `graft deploy`, stay.
HINTS: Final = (
    (SELECT_HINT.format(r"(\S+)"), r"add namespace=\1 to the query string"),
    (r"another --id", "another `run_id`"),
    (r"`graft resolve '?([^/ ]+)/.+ --did`, or `--did-not`", r"`POST /runs/\1/resolve`"),
    (r"`graft retry (\S+) --from ([^`]+)`", r"`POST /runs/\1/retry` and the `path` \2"),
    (r"--from NODE", "set `path`"),
    (r"\(--force\)", "(set `force`)"),
    (r"`graft choose-keys (old|new) ([^` ]+)`", r"`POST /runs/\2/choose-keys` with the `keys` \1"),
    (r"--from ", "the `path` "),
    (r"`graft (retry|resume|unpause|cancel) ([^` ]+)`", r"`POST /runs/\2/\1`"),
    (r"`graft show ([^` ]+)` all steps", r"`GET /runs/\1/graph` all steps"),
    (r"`graft show ([^` ]+)`", r"`GET /runs/\1`"),
    (r"`graft explain ([^` ]+)`", r"`GET /runs/\1/explanation`"),
    (r"`graft flows show ([^` ]+)`", r"`GET /flows/\1`"),
    (r"`graft (runs|flows|inbox)`", r"`GET /\1`"),
    (r"`graft schedule ls`", "`GET /schedules`"),
    (r"`graft queue ls`", "`GET /named-queues`"),
    (r"add `--force`", "set `force`"),
    (r"`graft (status|resources)`", "`GET /cluster`"),
)

# (class, status, code). The first matching class wins.
STATUSES: Final[tuple[tuple[type[GraftError], int, str], ...]] = (
    (errors.UnknownRun, 404, "unknown_run"),
    (errors.UnknownFlow, 404, "unknown_flow"),
    (errors.RunConflict, 409, "conflict"),
    (errors.RequestRejected, 422, "request_rejected"),
    (errors.InvalidParams, 400, "invalid_params"),
    (errors.UsageError, 400, "invalid_request"),
    (errors.ExpressionError, 400, "invalid_expression"),
    (errors.PlanError, 400, "invalid_plan"),
    (errors.StoreFull, 507, "store_full"),
    (errors.StoreHeld, 503, "store_held"),
    (errors.StoreReadOnly, 409, "store_read_only"),
    (errors.Denied, 403, "forbidden"),
    (errors.Unreachable, 503, "unreachable"),
    (errors.GraftError, 500, "internal"),
)
# These replace the code `conflict`, which a full mailbox keeps.
CONFLICT_CODES: Final = (
    errors.ErrorCode.SIGNAL_CLOSED,
    errors.ErrorCode.ALIAS_FAILED,
    errors.ErrorCode.STALE_STEPS,
    errors.ErrorCode.PLAN_CHANGED,
)
REJECTIONS: Final = {  # by `Rejected.reason`; any other is 503
    errors.NoRoom.REASON: 507,
    errors.TOO_OLD: 409,
    "overloaded": 429,
    RATE_LIMITED: 429,
    "too_large": 413,
    "invalid": 400,
}
HEADERS: Final = {401: {"WWW-Authenticate": "Bearer"}, 429: {"Retry-After": "1"}, 503: {"Retry-After": "1"}}


@frozen
class FieldError:
    """The problem with one value of a request.

    Attributes:
        field: With the code `invalid_params`, the name of a param or of an approval's field. Otherwise, the name of a
            parameter or of a field of the body, such as `run_id` or `start.flow`.
    """

    field: str
    detail: str


@frozen
class Problem:
    """An error.

    Attributes:
        code: A stable identifier.
        detail: A description of the problem.
        hint: A suggested fix.
        errors: The values that are to blame, if they are known. A long list is truncated.
    """

    title: str
    status: int
    code: str
    detail: str
    hint: str | None
    errors: tuple[FieldError, ...]


class HttpError(GraftError):
    """An error with an explicit HTTP status and problem code."""

    def __init__(self, status: int, code: str, message: str, *, hint: str | None = None) -> None:
        super().__init__(message, hint=hint)
        self.status, self.code = status, code


def not_found(message: str, *, hint: str | None = None) -> HttpError:
    return HttpError(404, "not_found", message, hint=hint)


def to_problem(error: GraftError) -> Problem:
    fields = error.fields if isinstance(error, errors.UsageError) else {}
    if isinstance(error, HttpError):
        status, code = error.status, error.code
    elif isinstance(error, errors.UnknownRun) and error.code == errors.ErrorCode.UNKNOWN_STEP:
        status, code = 404, "unknown_step"
    elif isinstance(error, errors.RunConflict) and error.code in CONFLICT_CODES:
        status, code = 409, str(error.code)
    elif isinstance(error, errors.Rejected):
        status, code = REJECTIONS.get(error.reason, 503), error.reason
    else:
        status, code = next((status, code) for cls, status, code in STATUSES if isinstance(error, cls))
    hint = error.hint and _reword_hint(error.hint[:MAX_DETAIL_CHARS])
    blamed = tuple(FieldError(name, text[:MAX_DETAIL_CHARS]) for name, text in islice(fields.items(), MAX_FIELD_ERRORS))
    return Problem(HTTPStatus(status).phrase, status, code, error.message[:MAX_DETAIL_CHARS], hint, blamed)


def _reword_hint(hint: str) -> str:
    for pattern, replacement in HINTS:
        hint = re.sub(pattern, replacement, hint)
    return hint


def problem_response(error: GraftError, headers: Mapping[str, str] | None = None) -> Response:
    problem = to_problem(error)
    headers = {**HEADERS.get(problem.status, {}), **(headers or {})}
    if isinstance(error, errors.Rejected) and error.reason == RATE_LIMITED:
        headers["Retry-After"] = str(error.retry_after)
    return Response(json.dumps(asdict(problem)), problem.status, headers, PROBLEM_JSON)
