"""Encryption of the files around the store."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from random import Random

import pytest
from obstore.store import MemoryStore

from graft.config.encryption import EncryptionSettings
from graft.config.fields import SecretText
from graft.errors import KeyUnavailable, StorageError, StoreCorrupt
from graft.security.keys.keyring import open_keyring
from graft.security.keys.streams import CHUNK_BYTES, STORED_CHUNK_BYTES
from graft.security.keys.variables import hide_master_key, without_master_key
from graft.service.maintenance import file_encryption
from graft.service.queries.run_index import IndexedRun, RunIndex
from graft.storage.blobs import BlobDirectory
from graft.storage.blobs.directory import FIXED_MTIME_NS
from graft.storage.blobs.objects import ObjectBlobs, open_objects
from graft.worker.logs.store import LogStore
from graft.worker.spill_file import SpillFile
from tests.security.keys.markers import KEY, MARKER, files_with_marker

TEXT = MARKER.encode()


def enable(data, key=KEY):
    data.mkdir(exist_ok=True)
    return open_keyring(data, EncryptionSettings(key=SecretText(key)), create=True)


def bucket(tmp_path, member="", key=KEY):
    objects = open_objects(str(tmp_path / "bucket"))
    objects.keyring = enable(tmp_path / member, key) if member else None
    return objects


def write_log(data, *lines):
    with closing(LogStore(data / "logs").open_writer("run", "step", 1)) as log:
        for line in lines:
            log.note(line)


def read_log(data):
    return [line.text for line in LogStore(data / "logs").read("run")]


@pytest.mark.parametrize("size", [0, 40, CHUNK_BYTES, 3 * CHUNK_BYTES + 1])
def test_blobs_are_readable_from_any_offset(tmp_path, size):
    content = (TEXT + Random(size).randbytes(size))[:size]
    for blobs in (bucket(tmp_path, "a"), BlobDirectory(tmp_path / "a/files")):
        blob = blobs.put([content[:7], content[7:]])
        assert blob.size == size
        assert not files_with_marker(tmp_path)
        for offset in (0, 1, CHUNK_BYTES, size, size + 1, 2**64 - 1):
            assert b"".join(blobs.read(blob.sha256, offset)) == content[offset:]


@pytest.mark.parametrize(
    "damage",
    [
        lambda data: b"x" + data[1:],
        lambda data: data[:500] + bytes(20) + data[520:],
        lambda data: data[:-16],
        lambda data: data[:-STORED_CHUNK_BYTES],
        lambda data: b"",
    ],
)
def test_a_damaged_blob_is_rejected(tmp_path, damage):
    enable(tmp_path)
    blobs = BlobDirectory(tmp_path / "files")
    path = blobs.directory / blobs.put([bytes(2 * CHUNK_BYTES)]).sha256
    path.chmod(0o600)
    path.write_bytes(damage(path.read_bytes()))
    os.utime(path, ns=(FIXED_MTIME_NS, FIXED_MTIME_NS))
    with pytest.raises(StoreCorrupt):
        list(blobs.read(path.name))


def test_an_interrupted_rewrite_resumes_and_keeps_log_offsets(tmp_path, monkeypatch):
    blob = BlobDirectory(tmp_path / "files").put([b"GRAFTEN1", TEXT])
    write_log(tmp_path, MARKER)
    with closing(RunIndex(tmp_path, create=True)) as index:
        index.write([IndexedRun(1, 1, MARKER)])
    sizes = LogStore(tmp_path / "logs").sizes("run")
    assert len(files_with_marker(tmp_path)) == 3
    keyring = enable(tmp_path)
    with monkeypatch.context() as patch, pytest.raises(StorageError):  # noqa: PT012
        patch.setattr(file_encryption, "sync_file", lambda descriptor: os.close(-1))
        file_encryption.encrypt_files(tmp_path)
    assert read_log(tmp_path) == [MARKER]
    file_encryption.encrypt_files(tmp_path)
    keyring.rotate()
    assert not files_with_marker(tmp_path)
    assert LogStore(tmp_path / "logs").sizes("run") == sizes
    write_log(tmp_path, "later")
    assert read_log(tmp_path) == [MARKER, "later"]
    assert b"".join(BlobDirectory(tmp_path / "files").read(blob.sha256)) == b"GRAFTEN1" + TEXT


def test_a_bucket_is_rewritten_and_outlives_its_first_master_key(tmp_path):
    sha256, new_key = bucket(tmp_path).put([TEXT]).sha256, "n" * 32
    first = bucket(tmp_path, "a")
    first.encrypt_existing()
    assert not files_with_marker(tmp_path)
    assert first.hold([sha256], float("inf")) == []  # renames the object
    for stranger in (bucket(tmp_path), bucket(tmp_path, "c", new_key)):
        with pytest.raises(KeyUnavailable):
            list(stranger.read(sha256))
    bucket(tmp_path, "b", f"{new_key} {KEY}").rewrap_key()
    assert list(bucket(tmp_path, "c", new_key).read(sha256)) == list(first.read(sha256)) == [TEXT]


def test_rewrapping_a_bucket_does_not_rely_on_a_copy(tmp_path):
    class FailingCopies(MemoryStore):
        def rename(self, source, target):
            self.delete(source)  # S3 has reported the failure of the copy with status 200

    def member(name, key):
        objects = ObjectBlobs(store, "bucket")
        objects.keyring = enable(tmp_path / name, key)
        return objects

    store, new_key = FailingCopies(), "n" * 32
    sha256 = member("a", KEY).put([TEXT]).sha256
    member("b", f"{new_key} {KEY}").rewrap_key()
    assert list(member("c", new_key).read(sha256)) == [TEXT]


def test_concurrent_writers_share_a_log(tmp_path):
    enable(tmp_path)
    batches = [[f"{MARKER} {writer} {number}" for number in range(200)] for writer in range(4)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda lines: write_log(tmp_path, *lines), batches))
    assert sorted(read_log(tmp_path)) == sorted(line for lines in batches for line in lines)
    assert not files_with_marker(tmp_path)


@pytest.mark.parametrize("create", [os.mkfifo, lambda path: path.symlink_to("../../other")])
def test_a_log_must_be_a_regular_file(tmp_path, create):
    (tmp_path / "other").write_text("other\n")
    (tmp_path / "logs/run").mkdir(parents=True)
    create(tmp_path / "logs/run/step.log")
    write_log(tmp_path, "line")
    assert read_log(tmp_path) == []
    assert (tmp_path / "other").read_text() == "other\n"


def test_the_index_finds_words_without_storing_them(tmp_path):
    enable(tmp_path)
    with closing(RunIndex(tmp_path, create=True)) as index:
        index.write([IndexedRun(1, 1, f"{MARKER} café"), IndexedRun(2, 1, "café")])
        assert index.lookup([MARKER, "café"], 9, 0).numbers == [1]
        assert index.lookup(["café"], 9, 0).numbers == [2, 1]
    assert not files_with_marker(tmp_path)


def test_spilled_values_are_encrypted(tmp_path):
    spill = SpillFile(tmp_path, bytes(32))
    spilled = spill.put(TEXT * 2000)
    assert TEXT not in os.pread(spill._file.fileno(), spilled.size, 0)
    assert spill.take(spilled) == TEXT * 2000


def test_variables_that_hold_the_master_key_are_hidden():
    hide_master_key(EncryptionSettings(vault_token=SecretText("a token from a settings file")))
    variables = {b"GRAFT_ENCRYPTION__KEY": b"env:A", b"A": b"key", b"B": b"a token from a settings file", b"C": b""}
    assert without_master_key(variables) == {b"C": b""}
