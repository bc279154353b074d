"""The format of archived logs."""

import msgspec
from attrs import evolve

from graft.api.logs import LogLine, ReplayFilter
from graft.plan.artifacts import stored_file
from graft.storage.blobs import MemoryBlobs
from graft.worker.logs.archive import LogChunk, archived_lines, archived_offsets, new_segments
from graft.worker.logs.store import LogStore

PATH = "a/long path é" * 30


def append(store, data, offsets):
    log = store.open_writer("r", PATH, 1)
    log.write("out", data)
    log.close()
    return LogChunk("m", "o", 0, msgspec.msgpack.encode(new_segments(store, "r", offsets, store.sizes("r"))))


def test_repeated_and_overlapping_chunks_yield_each_line_once(tmp_path):
    store, blobs = LogStore(tmp_path), MemoryBlobs()
    first, overlapping = append(store, b"one\r\xff\n\n", {}), append(store, b"two\n", {})
    last = append(store, b"x" * 300_000, store.sizes("r"))
    chunks = [first, overlapping, last, first]
    assert archived_offsets(chunks, blobs) == store.sizes("r")
    for path in (None, PATH, "other"):
        assert list(archived_lines(chunks, blobs, path)) == [evolve(line, member="m") for line in store.read("r", path)]


def test_a_missing_blob_is_reported_and_does_not_count_as_archived(tmp_path):
    store, blobs = LogStore(tmp_path), MemoryBlobs()
    append(store, b"one\n", {})
    chunks = [LogChunk("m", "o", 0, file=stored_file("logs", 1, "0" * 64)), append(store, b"two\n", store.sizes("r"))]
    note, line = archived_lines(chunks, blobs)
    assert note.text.startswith("some logs of m are unavailable")
    assert line.text == "two"
    assert archived_offsets(chunks, blobs) == {}


def test_a_line_that_two_members_copied_from_a_job_is_shown_once():
    replays = ReplayFilter()
    shown = [replays.is_new(LogLine("t", "work", 1, "out", "same", member=member)) for member in "aabbb"]
    assert shown == [True, True, False, False, True]
