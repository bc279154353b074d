"""Behaviour specific to object storage: concurrent members, errors and credentials."""

from __future__ import annotations

import time
from hashlib import sha256
from pathlib import Path

import pytest
from obstore.store import MemoryStore

from graft.errors import StorageError, StoreCorrupt, UsageError
from graft.storage.blobs.objects import MIN_AGE_SECONDS, ObjectBlobs, aws_credentials, open_objects
from tests.support.s3 import SECRET, s3_bucket

HASH = sha256(b"one").hexdigest()
DAY = 86400.0


class Members:
    """Two members that share a prefix, with adjustable clocks. The store itself uses real time."""

    def __init__(self) -> None:
        self.ahead, store = 0.0, MemoryStore()
        self.one, self.two = (ObjectBlobs(store, "place", wall=lambda: time.time() + self.ahead) for _ in "12")


def test_recent_upload_is_not_removed_by_another_member() -> None:
    members = Members()
    members.one.put([b"one"])
    assert members.two.remove([HASH], 1e12) == 0
    members.ahead = MIN_AGE_SECONDS + 10
    assert members.two.untouched(1e12) == {HASH}
    assert members.two.remove([HASH], 1e12) == 3
    assert members.one.hold([HASH], 0) == [HASH]


def test_blob_pinned_during_collection_survives(monkeypatch: pytest.MonkeyPatch) -> None:
    """One member lists the blob, another pins it, and then the first deletes what it listed."""
    members = Members()
    members.one.put([b"one"])
    copies = members.one._copies()
    members.ahead = DAY
    assert members.two.hold([HASH], time.time() + DAY) == []
    monkeypatch.setattr(members.one, "_copies", lambda _: copies)
    members.one.remove([HASH], 1e12)
    assert b"".join(members.two.read(HASH)) == b"one"


def test_read_survives_a_concurrent_rename(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("graft.storage.blobs.objects.RANGE_BYTES", 2)
    members = Members()
    members.one.put([b"one"])
    chunks = members.one.read(HASH)
    assert next(chunks) == b"on"
    members.ahead = DAY
    members.two.hold([HASH], time.time() + DAY)
    assert list(chunks) == [b"e"]


def test_prefix_belongs_to_one_cluster() -> None:
    members = Members()
    members.one.claim("a")
    members.two.claim("a")
    with pytest.raises(StorageError, match="place belongs to the cluster a"):
        members.two.claim("b")


def test_credentials_file_is_a_fallback_for_the_environment(tmp_path: Path) -> None:
    file = tmp_path / "credentials"
    file.write_text("[default]\naws_access_key_id = a\naws_secret_access_key = %b\n[other]\naws_access_key_id = c\n")
    where = {"AWS_SHARED_CREDENTIALS_FILE": str(file), "AWS_CONFIG_FILE": str(tmp_path / "none")}
    credentials = aws_credentials(where)
    assert credentials is not None
    assert credentials()["secret_access_key"] == "%b"
    assert aws_credentials(where | {"AWS_ACCESS_KEY_ID": "x"}) is None
    assert aws_credentials(where | {"AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "none")}) is None
    with pytest.raises(UsageError, match="has no keys for profile other"):
        aws_credentials(where | {"AWS_PROFILE": "other"})


def test_invalid_url_is_reported() -> None:
    with pytest.raises(UsageError, match=r"storage\.files: az://box/x cannot be used: .*Account must be specified"):
        open_objects("az://box/x")


@pytest.mark.slow
def test_service_errors_omit_credentials() -> None:
    with s3_bucket() as location:
        with pytest.raises(StorageError) as caught:
            open_objects(location.replace("graft", "other")).put([b"one"])
        assert "cannot use s3://other/files: " in caught.value.message
        assert "NoSuchBucket" in caught.value.message
        assert SECRET not in str(caught.value)
        assert "AKIDTEST" not in str(caught.value)
        assert "\n" not in caught.value.message
        blobs = open_objects(location)
        large = bytes(12 << 20)  # multipart upload
        assert b"".join(blobs.read(blobs.put([large]).sha256)) == large
        with pytest.raises(StoreCorrupt):
            blobs.put([large], HASH)
        assert not blobs.has(HASH)
        blobs.claim("a")
        with pytest.raises(StorageError, match="the cluster a"):
            blobs.claim("b")


@pytest.mark.parametrize("fault", ["failed", "pending"])
def test_an_unfinished_copy_replaces_nothing(monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    """S3 can report a failed copy with status 200, and Azure lists a pending one as an empty object."""
    members = Members()
    members.one.put([b"one"])
    members.ahead = DAY

    def copy(store: MemoryStore, source: str, target: str) -> None:
        if fault == "pending":
            store.put(target, b"")
        assert b"".join(members.two.read(HASH)) == b"one"

    monkeypatch.setattr("obstore.copy", copy)
    for _ in range(2):
        assert members.one.hold([HASH], time.time() + DAY) == [HASH]
    assert b"".join(members.two.read(HASH)) == b"one"
    assert [copy.size for copy in members.one._copies()[HASH]] == [3]


def test_an_abandoned_pending_copy_is_not_renewed() -> None:
    members = Members()
    members.one.put([b"one"])
    members.one._store.put(f"{HASH}/pending", b"")
    members.ahead = DAY
    assert members.one.hold([HASH], time.time() + DAY) == []
    assert b"".join(members.two.read(HASH)) == b"one"
