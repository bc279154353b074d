"""Redaction of secrets across the chunks of a stream."""

import json

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from graft.worker.chunks import PAUSE_SECONDS, ChunkTimer, Emitter
from graft.worker.logs.redaction import RedactedChunks, Redactor

SECRET = "dummy-kéy-99887766"


def redact(chunks, secret=SECRET):
    stream = RedactedChunks(redactor := Redactor([secret]))
    released = [item for chunk in chunks for item in stream.feed(redactor.json(json.dumps(chunk).encode()))]
    return [json.loads(item) for item in (*released, *stream.finish())]


@given(st.lists(st.integers(0, 50), max_size=30), st.booleans())
def test_no_part_of_a_secret_escapes(cuts, is_interleaved):
    text = f"<{SECRET}|{SECRET}>"
    bounds = [0, *sorted(cuts), len(text)]
    chunks = [
        item for i in range(len(bounds) - 1) for item in (text[bounds[i] : bounds[i + 1]], i)[: 1 + is_interleaved]
    ]
    released = redact(chunks)
    assert [item for item in released if isinstance(item, int)] == [item for item in chunks if isinstance(item, int)]
    assert "".join(item for item in released if isinstance(item, str)) == "<***|***>"


def test_a_short_secret_is_hidden():
    assert "".join(redact("pin 4711.", "4711")) == "pin ***."


def test_other_chunks_keep_their_boundaries_and_order():
    chunks = ["loaded", {"rows": 3}, "a dummy-", None, "", "run", "a dummy-", "dummy-k"]
    assert redact(chunks) == chunks


@pytest.mark.parametrize(("chunk", "is_released"), [("loaded", True), ("a dummy", True), ("a dummy-", False)])
def test_a_pause_releases_a_chunk_unless_it_ends_with_a_long_part_of_a_secret(chunk, is_released):
    stream = RedactedChunks(Redactor([SECRET]))
    assert stream.feed(json.dumps(chunk).encode()) == []
    assert stream.may_release == is_released


def test_only_the_chunks_with_a_part_of_a_secret_wait():
    stream = RedactedChunks(Redactor([SECRET]))
    assert [stream.feed(chunk) for chunk in (b'"read"', b"1", b'"loaded"')] == [[], [], [b'"read"', b"1"]]


async def test_a_reader_gets_the_last_chunk_before_a_pause(nursery, autojump_clock):
    delivered = []
    emitter = Emitter(ChunkTimer(nursery), delivered.extend)
    emitter.add(b'"loaded"', Redactor([SECRET]))
    await trio.sleep(PAUSE_SECONDS / 2)
    assert delivered == []
    await trio.sleep(PAUSE_SECONDS)
    assert delivered == [b'"loaded"']
