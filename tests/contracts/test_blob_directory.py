"""Behaviour specific to the blob directory: crashes, external writers and disk errors."""

from __future__ import annotations

import errno
import math
import os
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from graft.errors import StorageError, StoreCorrupt, StoreFull
from graft.storage.blobs import BlobDirectory
from graft.storage.blobs import directory as room


@pytest.fixture
def blobs(tmp_path: Path) -> BlobDirectory:
    return BlobDirectory(tmp_path / "files")


def test_file_is_synced_before_rename(blobs: BlobDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[str] = []

    def noted(name: str, real: Any, *arguments: Any) -> None:
        calls.append(name)
        real(*arguments)

    for name in ("fsync", "rename"):
        real = getattr(os, name)
        monkeypatch.setattr(os, name, partial(noted, name, real))
    blobs.put([b"data"])
    assert calls == ["fsync", "rename", "fsync"]  # the last call syncs the directory


@pytest.mark.parametrize(("number", "kind"), [(errno.ENOSPC, StoreFull), (errno.EIO, StorageError)])
def test_disk_error_is_reported_and_leaves_no_files(
    blobs: BlobDirectory, monkeypatch: pytest.MonkeyPatch, number: int, kind: type[StorageError]
) -> None:
    def fail(descriptor: int, chunk: bytes) -> None:
        if chunk == b"second":
            raise OSError(number, os.strerror(number))

    monkeypatch.setattr(room, "_write", fail)
    with pytest.raises(kind, match=str(blobs.directory)) as caught:
        blobs.put([b"first", b"second"])
    assert type(caught.value) is kind
    assert os.listdir(blobs.directory) == []


def test_modified_file_is_not_served(blobs: BlobDirectory, tmp_path: Path) -> None:
    """Root can write to read-only files."""
    stored_hash = blobs.put([b"data"]).sha256
    path = blobs.directory / stored_hash
    path.chmod(0o644)
    with path.open("a") as file:
        file.write("more")
    assert not blobs.has(stored_hash)
    with pytest.raises(StoreCorrupt, match="was modified"):
        blobs.hand_out(stored_hash, tmp_path / "copy")
    blobs.put([b"data"])  # restores the file
    assert b"".join(blobs.read(stored_hash)) == b"data"


def test_leftovers_of_a_killed_process_are_cleared(blobs: BlobDirectory) -> None:
    stored_hash = blobs.put([b"data"]).sha256
    blobs.hand_out(stored_hash, blobs.new_path("a"))
    (blobs.directory / ".new-x1").write_bytes(b"half")
    blobs.clear_leftovers()
    assert sorted(os.listdir(blobs.directory)) == [".lock", stored_hash]
    assert stored_hash == sha256(b"data").hexdigest()
    BlobDirectory(blobs.directory / "none").clear_leftovers()


def test_new_path_works_before_the_directory_exists(tmp_path: Path) -> None:
    assert BlobDirectory(tmp_path / "none" / "files").new_path("a/b.txt").name == "b.txt"


def test_stray_entries_do_not_crash_cleanup(blobs: BlobDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    """Steps can write to the directory, and a subdirectory cannot be unlinked."""
    stored_hash = blobs.put([b"data"]).sha256
    (blobs.directory / ("0" * 64)).mkdir()
    assert blobs.hashes() == [stored_hash]
    assert blobs.remove(blobs.untouched(math.inf), math.inf) == 4
    stored_hash = blobs.put([b"data"]).sha256
    monkeypatch.setattr(os, "unlink", partial(fail_to_unlink, errno.EROFS))
    with pytest.raises(StorageError, match=str(blobs.directory)):
        blobs.remove([stored_hash], math.inf)


def fail_to_unlink(number: int, path: object) -> None:
    raise OSError(number, os.strerror(number))
