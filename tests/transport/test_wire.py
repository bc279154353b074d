"""Peer message encoding: round trips, invalid input and wire compatibility."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from graft.raft.messages import Heartbeat, HeartbeatReply, TimeoutNow
from graft.raft.records import RaftRecord
from graft.transport import peers
from tests.support.messages import KINDS, example, messages

GOLDEN = Path(__file__).parent / "wire.txt"


@given(messages)
def test_message_round_trip(message: Any) -> None:
    assert peers.decode_message(peers.encode_message(message)) == message


@given(messages, st.lists(st.none() | st.integers(-(2**63), 2**64 - 1) | st.text(), min_size=1, max_size=3))
def test_fields_of_a_newer_member_are_ignored(message: Any, more: list[Any]) -> None:
    row = msgspec.msgpack.decode(peers.encode_message(message))
    assert peers.decode_message(msgspec.msgpack.encode([*row, *more])) == message


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
def test_fields_missing_from_an_older_member_use_defaults(kind: type[RaftRecord]) -> None:
    row = msgspec.msgpack.decode(peers.encode_message(example(kind)))
    fields = msgspec.structs.fields(kind)
    required = [field for field in fields if field.required]
    decoded = peers.decode_message(msgspec.msgpack.encode(row[: 1 + len(required)]))
    for field in fields[len(required) :]:
        assert getattr(decoded, field.name) == field.default
    with pytest.raises(ValueError, match="at least length"):
        peers.decode_message(msgspec.msgpack.encode(row[: len(required)]))


@given(messages, st.data())
def test_corrupt_bytes_are_rejected_or_decode_to_a_message(message: Any, data: st.DataObject) -> None:
    good = peers.encode_message(message)
    at = data.draw(st.integers(0, len(good) - 1))
    with pytest.raises(ValueError, match="invalid peer message"):
        peers.decode_message(good[:at])
    bad = good[:at] + bytes([data.draw(st.integers(0, 255))]) + good[at + 1 :]
    try:
        decoded = peers.decode_message(bad)
    except ValueError:
        return
    assert type(decoded) in KINDS


@given(st.binary(max_size=100))
def test_arbitrary_bytes_raise_only_value_error(data: bytes) -> None:
    with contextlib.suppress(ValueError):
        peers.decode_message(data)


@pytest.mark.parametrize(
    "row",
    [
        [10, "a", "b", -1, 2],
        [10, "a", "b", True, 2],
        [10, "a", b"b", 1, 2],
        [99, "a", "b", 1, 2],
        ["10", "a", "b", 1, 2],
        [],
        {},
        None,
    ],
)
def test_malformed_messages(row: Any) -> None:
    with pytest.raises(ValueError, match="invalid peer message"):
        peers.decode_message(msgspec.msgpack.encode(row))


def test_deep_nesting_is_rejected() -> None:
    deep = b"\x96\x0a\xa1a\xa1b\x01\x02" + b"\x91" * 200_000 + b"\x01"
    with pytest.raises(ValueError, match="invalid peer message"):
        peers.decode_message(deep)


def test_encoding_matches_the_golden_file() -> None:
    """Changing a line breaks compatibility between releases. Append a field instead."""
    lines = [f"{kind.__name__} {peers.encode_message(example(kind)).hex()}" for kind in KINDS]
    assert GOLDEN.read_text().splitlines() == lines


def test_small_messages_are_small() -> None:
    assert len(peers.encode_message(Heartbeat("a", "b", 1, 2, 3, 4))) < 16
    assert len(peers.encode_message(HeartbeatReply("a", "b", 1, 2, 3))) < 16
    assert len(peers.encode_message(TimeoutNow("a", "b", 2**63, 2))) < 24
