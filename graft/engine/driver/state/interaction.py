"""Decoding of the rows that `graft.engine.operations.interaction` writes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from graft.engine.driver.state.view import StateView
from graft.engine.records import CHUNKS, PUBLISHED, RECEIVER, REPLY, REQUEST, run_key, series_key, slot_key
from graft.statuses import DISCARDED


class StreamRow(NamedTuple):
    """A JSON list of chunks, or a reset if `data` is None. `end` is the offset of its last item."""

    end: int
    path: str
    attempt: int
    data: bytes | None


def _row(view: StateView, run: int, number: int, slot: int) -> Any:
    data = view.get("values", slot_key(run, number, slot))
    return None if data is None else tuple(msgspec.msgpack.decode(data))


def _series(view: StateView, run: int, slot: int, start: int = 0) -> Iterator[tuple[int, Any]]:
    first = series_key(run, slot, start)
    for key, data in view.pages("values", first, series_key(run, slot + 1, 0), group=run_key(run)):
        if len(key) == len(first) and key[-1] == slot:  # the key of an answer may fall in the range
            yield int.from_bytes(key[-9:-1], "big"), msgspec.msgpack.decode(data)


def stored_request(view: StateView, run: int, number: int) -> tuple[str, str] | None:
    """Return the signal name and the answer id of a request."""
    request: tuple[str, str] | None = _row(view, run, number, REQUEST)
    return request


def receiver_of(view: StateView, run: int, number: int) -> tuple[int, int] | None:
    """Return the scope and the ordinal of the latest wait that received a request."""
    receiver: tuple[int, int] | None = _row(view, run, number, RECEIVER)
    return receiver


def stored_reply(view: StateView, run: int, number: int) -> tuple[str, bytes] | None:
    """Return the status and the JSON of the reply to a request. One that was discarded counts as unanswered."""
    reply: tuple[str, bytes] | None = _row(view, run, number, REPLY)
    if reply is not None and reply[0] == DISCARDED:
        return "unanswered", reply[1]
    return reply


def discard_reason(view: StateView, run: int, number: int) -> str:
    """Return why a signal or a request was discarded, or "" if it was not."""
    row = _row(view, run, number, REPLY)
    if row is None or row[0] != DISCARDED:
        return ""
    return msgspec.json.decode(row[1], type=str)


def published_fields(view: StateView, run: int) -> dict[str, bytes]:
    """Return the JSON of each published field, sorted by name."""
    return dict(sorted(field for _, field in _series(view, run, PUBLISHED)))


def stream_rows(view: StateView, run: int, after: int) -> Iterator[StreamRow]:
    """Yield the rows that have items after an offset."""
    return (StreamRow(end, *row) for end, row in _series(view, run, CHUNKS, after + 1))
