"""Encryption of the store, snapshots and backups, and the local sources of the master key."""

import io
import os
from contextlib import closing, suppress
from itertools import count

import pytest

from graft.errors import KeyUnavailable, StorageError, StoreCorrupt
from graft.interfaces import Dump, LogBounds, LogEntry, WriteBatch
from graft.raft.records import Configuration, SnapshotMeta
from graft.security.keys import keyring, keyring_of
from graft.security.keys.cipher import Cipher
from graft.security.keys.streams import CHUNK_BYTES, decrypt_stream, encrypt_stream
from graft.service.maintenance.backup_format import BackupEncoder, open_backup
from graft.service.maintenance.key_rotation import key_status, rotate_offline
from graft.storage.check import verify
from graft.storage.compaction import compact
from graft.storage.encryption import StoreCipher
from graft.storage.reader import open_reader
from graft.storage.snapshots import SnapshotDirectory
from graft.storage.store import open_store
from graft.use_cases.connections.connection import CallerEnvironment, open_as_owner, with_detached
from graft.use_cases.connections.location import Location

MARKER = b"plaintext-marker"
OLD, NEW = "o" * 32, "n" * 32
ENTRIES = [LogEntry(index, 2, MARKER * index) for index in range(1, 6)]


@pytest.fixture
def restart(monkeypatch):
    """Simulate a new process with the given settings."""

    def restart(**settings):
        monkeypatch.setattr(keyring, "_unlocked", {})
        for name in ("key", "key_file", "key_command", "vault_token"):
            monkeypatch.setenv(f"GRAFT_ENCRYPTION__{name.upper()}", str(settings.get(name, "")))

    return restart


def fill(data):
    with closing(open_store(data)) as store:
        store.commit(
            WriteBatch(ENTRIES, hard_state=b"vote", changes=[("runs", b"a", MARKER), ("live", b"b", b"")], applied=3)
        )
        store.commit(WriteBatch(purge_to=2))


def check(store):
    with closing(store):
        assert store.bounds() == LogBounds(3, 5, 3, 2)
        assert (store.entries(1, 5), store.hard_state()) == (ENTRIES[2:], b"vote")
        assert (store.scan("runs"), store.get("live", b"b")) == ([(b"a", MARKER)], b"")


def contents(data):
    return {path: path.read_bytes() for path in data.rglob("*") if path.is_file()}


def is_exposed(data):
    return any(MARKER in content for content in contents(data).values())


class Killed(BaseException):
    pass


def survives(operation, calls):
    """Run `operation`, failing every rename, removal and sync after the first `calls`. Return whether it finished."""
    counter = count()

    def mortal(function):
        def call(*args, **kwargs):
            if next(counter) >= calls:
                raise Killed
            return function(*args, **kwargs)

        return call

    with pytest.MonkeyPatch.context() as patch, suppress(Killed):
        for name in ("rename", "replace", "unlink", "rmdir", "fsync"):
            patch.setattr(os, name, mortal(getattr(os, name)))
        operation()
        return True
    return False


@pytest.mark.slow
def test_enabling_encryption_survives_a_kill_at_any_point(tmp_path, restart):
    for calls in count():
        restart()
        fill(data := tmp_path / str(calls))
        assert is_exposed(data)
        restart(key=OLD)
        has_finished = survives(lambda data=data: open_store(data).close(), calls)
        restart(key=OLD)
        if calls % 2:
            check(open_reader(data))
        check(open_store(data))
        assert not is_exposed(data)
        if has_finished:
            break
    assert calls > 10


def test_rotation_survives_a_kill_at_any_point_and_frees_the_old_master_key(tmp_path, restart):
    restart(key=OLD)
    fill(tmp_path)
    before = key_status(tmp_path, "")
    for calls in count():
        restart(key=f"{NEW}\n{OLD}")
        check(open_reader(tmp_path))
        if survives(lambda: rotate_offline(tmp_path), calls):
            break
    restart(key_command=f"echo {NEW}")
    check(open_store(tmp_path))
    assert key_status(tmp_path, "").data_key != before.data_key


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({}, "no master key is configured"),
        ({"key": NEW}, "wrong master key"),
        ({"key": "short"}, "at least 32 characters"),
        ({"key_file": "missing.key"}, "missing.key cannot be read"),
        ({"key_command": "exit 3"}, "exited with status 3"),
    ],
)
def test_a_missing_or_wrong_key_changes_nothing(tmp_path, restart, settings, message):
    restart(key=OLD)
    fill(tmp_path)
    before = contents(tmp_path)
    restart(**settings)
    for operation in (open_store, open_reader, rotate_offline):
        with pytest.raises(KeyUnavailable, match=message):
            operation(tmp_path)
    assert contents(tmp_path) == before


def test_incomplete_settings_are_an_error(tmp_path, restart):
    restart(vault_token="token")
    with pytest.raises(KeyUnavailable):
        open_store(tmp_path / "data")
    assert not (tmp_path / "data").exists()


async def test_a_command_with_a_key_refuses_an_owner_without_one(tmp_path, restart):
    async with open_as_owner(tmp_path, CallerEnvironment.capture(), print):
        restart(key=OLD)
        with pytest.raises(StorageError, match="does not encrypt"):
            await with_detached(Location(str(tmp_path)), print, pytest.fail)


def test_a_lost_keyring_is_not_replaced(tmp_path, restart):
    restart(key=OLD)
    fill(tmp_path)
    (tmp_path / "keys.json").unlink()
    with pytest.raises(KeyUnavailable, match=r"keys\.json cannot be read"):
        open_store(tmp_path)
    assert not (tmp_path / "keys.json").exists()


def test_checks_and_compaction_need_no_key(tmp_path, restart):
    restart(key=OLD)
    fill(tmp_path)
    restart()
    compact(tmp_path)
    assert not verify(tmp_path).damages
    restart(key=OLD)
    check(open_reader(tmp_path))


def test_a_reader_follows_rotations_and_rejects_moved_records(tmp_path, restart):
    restart(key=OLD)
    fill(tmp_path)
    reader = StoreCipher(keyring_of(tmp_path))
    restart(key=OLD)
    rotate_offline(tmp_path)
    [(_, _, value)] = (
        StoreCipher(keyring_of(tmp_path)).encrypt_batch(WriteBatch(changes=[("runs", b"a", MARKER)])).changes
    )
    assert reader.decrypt_value("runs", b"a", value) == MARKER
    with pytest.raises(StoreCorrupt):
        reader.decrypt_value("runs", b"b", value)


@pytest.mark.parametrize("receiver_key", [NEW, ""])
def test_snapshots_are_encrypted_on_each_member_that_has_a_key(tmp_path, restart, receiver_key):
    for name, key in (("a", OLD), ("b", receiver_key)):
        restart(key=key)
        open_store(tmp_path / name).close()
    source, target = (SnapshotDirectory(tmp_path / name / "snapshots") for name in "ab")
    rows = [("runs", bytes([number]), MARKER * 100) for number in range(100)]
    size, checksum = source.export("s", Dump(1, iter(rows)), lambda: None)
    meta = SnapshotMeta(
        id="s", index=1, term=1, configuration=Configuration(()), configuration_index=0, size=size, checksum=checksum
    )
    for offset in range(0, size, 50_001):
        target.write(meta, offset, source.read("s", offset, 50_001))
    assert [row for block in target.rows("s") for row in block] == rows
    assert (is_exposed(tmp_path / "a"), is_exposed(tmp_path / "b")) == (False, not receiver_key)


def test_a_backup_needs_the_master_key_of_its_time(tmp_path, restart):
    restart(key=OLD)
    fill(tmp_path)
    encoder, file = BackupEncoder(tmp_path), tmp_path / "backup"
    file.write_bytes(encoder.update(MARKER * 9000) + encoder.finish())
    assert not is_exposed(tmp_path)
    restart(key=NEW)
    with pytest.raises(KeyUnavailable, match="backup: wrong master key"), open_backup(file) as backup:
        backup.read()
    restart(key=f"{NEW} {OLD}")
    with open_backup(file) as backup:
        assert backup.read() == MARKER * 9000


@pytest.mark.parametrize("size", [0, 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 1])
def test_streams_detect_truncation_and_extension(size):
    cipher, data = Cipher({bytes(8): bytes(32)}), (MARKER * size)[:size]
    stored = b"".join(encrypt_stream(cipher, [data[:7], data[7:]]))
    for offset in (0, size // 2, size):
        assert b"".join(decrypt_stream(cipher, io.BytesIO(stored), offset)) == data[offset:]
    for damaged in (stored[:-16], stored[:-17], stored + b"x"):
        with pytest.raises(StoreCorrupt):
            list(decrypt_stream(cipher, io.BytesIO(damaged)))


def test_a_backup_is_encrypted_before_its_directory_is(tmp_path, restart):
    restart(key=OLD)
    encoder = BackupEncoder(tmp_path)
    (tmp_path / "backup").write_bytes(encoder.update(MARKER) + encoder.finish())
    assert not is_exposed(tmp_path)
    with open_backup(tmp_path / "backup") as backup:
        assert backup.read() == MARKER
