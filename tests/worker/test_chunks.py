"""Redaction of secrets across the chunks of a stream."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from graft.worker.logs.redaction import MIN_PART, RedactedChunks, Redactor

SECRET = "dummy-kéy-99887766"


def redact(chunks, secret=SECRET):
    stream = RedactedChunks(redactor := Redactor([secret]))
    released = [item for chunk in chunks for item in stream.feed(redactor.json(json.dumps(chunk).encode()))]
    return [json.loads(item) for item in (*released, *stream.finish())]


@given(st.lists(st.integers(0, 50), max_size=30), st.booleans())
def test_at_most_the_first_bytes_of_a_secret_escape(cuts, is_interleaved):
    text = f"<{SECRET}|{SECRET}>"
    bounds = [0, *sorted(cuts), len(text)]
    chunks = [
        item for i in range(len(bounds) - 1) for item in (text[bounds[i] : bounds[i + 1]], i)[: 1 + is_interleaved]
    ]
    released = redact(chunks)
    assert [item for item in released if isinstance(item, int)] == [item for item in chunks if isinstance(item, int)]
    parts = "".join(item for item in released if isinstance(item, str)).strip("<>").split("|")
    assert len(parts) == 2
    assert set(parts) <= {f"{SECRET[:size]}***" for size in range(MIN_PART)}


def test_most_of_a_short_secret_is_hidden():
    assert "".join(redact("pin 4711.", "4711")) == "pin 4***."


def test_other_chunks_keep_their_boundaries_and_order():
    chunks = ["loaded", {"rows": 3}, "a dummy-", None, "", "run", "a dummy-", "dummy-k"]
    assert redact(chunks) == chunks


@pytest.mark.parametrize(("chunk", "is_released"), [("loaded", True), ("a dummy", True), ("a dummy-", False)])
def test_a_chunk_waits_only_if_it_ends_with_a_long_part_of_a_secret(chunk, is_released):
    assert bool(RedactedChunks(Redactor([SECRET])).feed(json.dumps(chunk).encode())) == is_released
