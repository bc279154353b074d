"""Wire encoding of errors: a gRPC status for generic clients, and the full error in a trailer for Graft's.

The `graft-error-bin` trailer is a msgpack map of `type` (a class in graft.errors), `message`, `hint` and any
class-specific fields, such as the `code` of a UsageError. Unknown types are decoded as GraftError.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from graft import errors
from graft.errors import GraftError

TRAILER = "graft-error-bin"
# grpcio starts to reject metadata at 8 KiB, and base64 adds a third to the trailer.
MAX_TEXT_BYTES = 4096  # message, hint and field errors combined
MAX_FIELD_BYTES = 300

FIELDS = ("reason", "leader", "where", "address", "sent", "pid", "retry_after")

_CLASSES: dict[str, type[GraftError]] = {
    name: cls for name, cls in vars(errors).items() if isinstance(cls, type) and issubclass(cls, GraftError)
}


def truncate(text: str, max_bytes: int) -> str:
    return text.encode(errors="backslashreplace")[:max_bytes].decode(errors="ignore")


def encode_error(error: GraftError) -> bytes:
    """Encode `error` for the trailer."""
    fields = {name: getattr(error, name) for name in FIELDS if getattr(error, name, None) is not None}
    fields |= {name: truncate(value, MAX_FIELD_BYTES) for name, value in fields.items() if isinstance(value, str)}
    hint = error.hint and truncate(error.hint, MAX_TEXT_BYTES // 2)
    budget = MAX_TEXT_BYTES - len((hint or "").encode())
    if isinstance(error, errors.UsageError):
        # An empty code is sent too, so that the client does not infer one from the message.
        fields["code"] = error.code
    if isinstance(error, errors.UsageError) and error.fields:
        fields["fields"] = _encode_field_errors(error.fields, budget // 2)
        budget -= len(fields["fields"].encode())
    row = {"type": type(error).__name__, "message": truncate(error.message, budget), "hint": hint, **fields}
    return msgspec.msgpack.encode(row)


def _encode_field_errors(problems: Mapping[str, str], max_bytes: int) -> str:
    """Encode as many as fit, as a JSON string, because the values of a trailer are scalars."""
    included: dict[str, str] = {}
    for name, problem in problems.items():
        extended = included | {truncate(name, MAX_FIELD_BYTES): truncate(problem, MAX_FIELD_BYTES)}
        if len(msgspec.json.encode(extended)) > max_bytes:
            break
        included = extended
    return msgspec.json.encode(included).decode()


def decode_error(data: bytes) -> GraftError:
    """Decode a trailer, or raise ValueError."""
    try:
        row = msgspec.msgpack.decode(data, type=dict[str, str | int | bool | None])
    except ValueError as error:
        raise ValueError(f"not an encoded error: {error}") from None
    kind = _CLASSES.get(str(row.get("type")), GraftError)
    # Bypass the constructor, since signatures vary.
    decoded = kind.__new__(kind, str(row.get("message", "")))
    hint = row.get("hint")
    GraftError.__init__(decoded, str(row.get("message", "")), hint=None if hint is None else str(hint))
    for name in FIELDS:
        setattr(decoded, name, row.get(name))
    decoded.reason = str(row.get("reason") or "")  # type: ignore[attr-defined]
    if isinstance(decoded, errors.UsageError):
        decoded.fields = msgspec.json.decode(str(row.get("fields") or "{}"), type=dict[str, str])
        decoded.code = str(row.get("code") or "")
    if isinstance(decoded, errors.InvalidFlow):
        decoded.diagnostics = ()
    return decoded
