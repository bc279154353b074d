"""The blob store contract, run against directories, memory and object storage."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path

import pytest
from obstore.store import MemoryStore

from graft.errors import StoreCorrupt
from graft.interfaces import Blob, BlobStore
from graft.storage.blobs import BLOB_CHUNK_BYTES, BlobDirectory, MemoryBlobs
from graft.storage.blobs.common import Pins
from graft.storage.blobs.objects import ObjectBlobs, open_objects
from tests.support.s3 import s3_bucket
from tests.support.waiting import pause_sync

DATA = os.urandom(BLOB_CHUNK_BYTES + 1000)
HASH = sha256(DATA).hexdigest()
LATER = 1e12


KINDS = ["directory", "memory", "objects", "shared directory", pytest.param("s3", marks=pytest.mark.slow)]


@pytest.fixture(params=KINDS)
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def blobs(kind: str, request: pytest.FixtureRequest, tmp_path: Path) -> BlobStore:
    match kind:
        case "directory":
            return BlobDirectory(tmp_path / "files")
        case "memory":
            return MemoryBlobs()
        case "objects":
            return ObjectBlobs(MemoryStore(), "memory", min_age_seconds=0)
    location = str(tmp_path / "shared") if kind == "shared directory" else request.getfixturevalue("bucket")
    return open_objects(location, min_age_seconds=0)


@pytest.fixture(scope="module")
def service() -> Iterator[str]:
    with s3_bucket() as location:
        yield location


@pytest.fixture
def bucket(service: str, request: pytest.FixtureRequest) -> str:
    """Return a prefix that is unique to the test."""
    return f"{service}/{sha256(request.node.name.encode()).hexdigest()[:8]}"


@pytest.fixture
def tick(kind: str) -> float:
    """Return an upper bound on the store's clock resolution, in seconds."""
    return 1.1 if kind == "s3" else 0.1


def test_blob_is_retrieved_by_hash(blobs: BlobStore, tmp_path: Path) -> None:
    assert not blobs.has(HASH)
    assert blobs.put([DATA[:10], b"", DATA[10:]]) == Blob(HASH, len(DATA))
    assert blobs.has(HASH)
    chunks = list(blobs.read(HASH))
    assert b"".join(chunks) == DATA
    assert max(map(len, chunks)) <= BLOB_CHUNK_BYTES
    assert b"".join(blobs.read(HASH, 5000)) == DATA[5000:]
    for end in (len(DATA), 2**64 - 1):  # clients may request any offset
        assert list(blobs.read(HASH, end)) == []
    blobs.hand_out(HASH, tmp_path / "copy")
    assert (tmp_path / "copy").read_bytes() == DATA


def test_empty_blob(blobs: BlobStore, tmp_path: Path) -> None:
    empty = blobs.put([])
    assert empty == Blob(sha256(b"").hexdigest(), 0)
    blobs.hand_out(empty.sha256, tmp_path / "copy")
    assert (tmp_path / "copy").read_bytes() == b""


def test_expected_hash_is_verified(blobs: BlobStore) -> None:
    assert blobs.put([DATA], HASH) == Blob(HASH, len(DATA))
    one = sha256(b"one").hexdigest()
    with pytest.raises(StoreCorrupt, match="does not match its hash"):
        blobs.put([b"other"], one)
    assert [blobs.has(HASH), blobs.has(one)] == [True, False]


def test_interrupted_upload_is_not_stored(blobs: BlobStore) -> None:
    def chunks() -> Iterator[bytes]:
        yield DATA
        raise KeyError("the source is gone")

    with pytest.raises(KeyError, match="the source is gone"):
        blobs.put(chunks())
    assert not blobs.has(HASH)
    assert blobs.untouched(LATER) == frozenset()


@pytest.mark.parametrize("name", ["0" * 64, "../../etc/passwd", ""])
def test_reading_a_missing_blob_raises(blobs: BlobStore, tmp_path: Path, name: str) -> None:
    for request in (lambda: list(blobs.read(name)), lambda: blobs.hand_out(name, tmp_path / "copy")):
        with pytest.raises(StoreCorrupt):
            request()
    assert blobs.remove([name], LATER) == 0


def test_only_untouched_blobs_are_removed(blobs: BlobStore, tick: float, tmp_path: Path) -> None:
    one, two, three = (blobs.put([content]).sha256 for content in (b"one", b"two", b"three"))
    pause_sync(tick)
    before = time.time()
    pause_sync(tick)
    blobs.put([b"one"])  # the same content again
    blobs.hand_out(two, tmp_path / "copy")
    assert blobs.untouched(before) == {three}
    assert blobs.remove([one, two, three], before) == 5
    assert [blobs.has(item) for item in (one, two, three)] == [True, True, False]
    assert blobs.remove([one, two], LATER) == 6
    assert (tmp_path / "copy").read_bytes() == b"two"  # existing readers are unaffected


def test_pinned_blob_is_not_removed(blobs: BlobStore) -> None:
    one, two = (blobs.put([content]).sha256 for content in (b"one", b"two"))
    assert blobs.hold([one, HASH], time.time() + 1000) == [HASH]
    assert blobs.hold([two], time.time() - 1) == []
    assert blobs.remove([one, two], LATER) == 3
    assert [blobs.has(item) for item in (one, two)] == [True, False]


@pytest.mark.slow
def test_pinning_is_thread_safe() -> None:
    """Each client upload runs in a separate thread."""
    held, groups = Pins(), [[f"{thread} {n}" for n in range(300)] for thread in range(8)]

    def hold(hashes: Sequence[str]) -> None:
        for digest in hashes:
            held.add([digest], LATER, 0)

    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(len(groups)) as threads:
            list(threads.map(hold, groups))
    finally:
        sys.setswitchinterval(before)
    assert [item for group in groups for item in group if not held.has(item, 0)] == []
