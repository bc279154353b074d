"""The `payload` column of an outbox row: the params and options of a start, as JSON.

It has no plan. The relay uses that of its own flow, so rows are small, and cannot make a worker run another command.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from graft.errors import InvalidParams, UsageError

MAX_PAYLOAD_BYTES: Final = 1 << 20


class Payload(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A stored format. A relay leaves a row with an unknown field to a later version, instead of ignoring an option."""

    params: dict[str, Any] = {}
    references: dict[str, str] = {}  # the params that are spilled to `blobs`
    blobs: dict[str, bytes] = {}
    alias: str = ""
    priority: int = 0
    tenant: str = ""
    due_wall: int = 0
    context: dict[str, str] = {}
    coalesce: str = ""
    queue: str = ""


def encode_payload(payload: Payload) -> str:
    data = msgspec.json.encode(payload)
    if len(data) > MAX_PAYLOAD_BYTES:
        raise InvalidParams(
            f"the arguments take {len(data)} bytes in the outbox; the limit is {MAX_PAYLOAD_BYTES}",
            hint="store the data in the same transaction, and pass its id",
        )
    return data.decode()


def decode_payload(text: str) -> Payload:
    try:
        return msgspec.json.decode(text, type=Payload)
    except msgspec.DecodeError as error:
        raise UsageError(f"this version of Graft cannot read the payload: {error}") from None
