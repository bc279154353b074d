"""Data directory validation, format versions and locking."""

from __future__ import annotations

import os
import re
import subprocess
import time
from pathlib import Path

import pytest
from attrs import evolve

from graft.errors import StorageError, StoreCorrupt, StoreFormatUnknown, StoreHeld
from graft.interfaces import WriteBatch
from graft.platform.processes import start_time
from graft.storage.directory import ENCRYPTED_FORMAT, FORMAT, Layout, run_migrations, write_format
from graft.storage.lock import DirectoryLock, LockOwner, read_lock_owner
from graft.storage.reader import open_reader
from graft.storage.store import open_store
from tests.storage import children

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs to be root to become somebody else")


def refuse(path: Path, error: type[StorageError] = StorageError) -> str:
    """Return the error message from opening a store at `path`."""
    with pytest.raises(error) as caught:
        open_store(path)
    return str(caught.value)


# Path validation


def test_directories_are_created(tmp_path: Path) -> None:
    path = tmp_path / "a" / "b" / ".graft"
    open_store(path).close()
    assert sorted(os.listdir(path)) == [".gitignore", "format", "lock", "store"]
    assert path.stat().st_mode & 0o777 == 0o700
    assert (path / "store" / "data.mdb").stat().st_mode & 0o777 == 0o600
    open_store(path).close()


def test_empty_directory_is_accepted(tmp_path: Path) -> None:
    open_store(tmp_path).close()
    assert (tmp_path / "format").exists()


def test_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "flow.toml"
    path.write_text("x")
    assert refuse(path) == f"{path} is a file, not a directory\n  choose another directory with --data"
    assert refuse(path / ".graft") == f"{path} is a file, not a directory\n  choose another directory with --data"
    assert path.read_text() == "x"


def test_unrelated_directory_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "thesis.tex").write_text("x")
    assert refuse(tmp_path) == (
        f"{tmp_path} is not empty and holds no Graft data\n  choose another directory with --data"
    )
    assert os.listdir(tmp_path) == ["thesis.tex"]


@pytest.mark.parametrize("name", ["lost+found", ".snapshot"])
def test_a_new_volume_counts_as_empty(tmp_path: Path, name: str) -> None:
    (tmp_path / name).mkdir(0)
    open_store(tmp_path).close()
    open_reader(tmp_path).close()


def test_reader_rejects_missing_store(tmp_path: Path) -> None:
    for path in (tmp_path, tmp_path / "none"):
        with pytest.raises(StorageError, match=f"there is no Graft data in {path}"):
            open_reader(path)
    assert os.listdir(tmp_path) == []


def make_world_readable(path: Path) -> None:
    """Make `path` and its pytest-created parents world-readable."""
    for file_path in (path, *path.parents):
        if "pytest-" in str(file_path):
            file_path.chmod(0o755)


@as_root
def test_directory_of_another_user_is_rejected(tmp_path: Path) -> None:
    make_world_readable(tmp_path)
    path = tmp_path / ".graft"
    assert children.run("open_as_nobody", path, "store")[1] == [
        f"StoreReadOnly | cannot use {path}: Permission denied"
        " |  make it writable for this user, or choose another directory with --data"
    ]
    open_store(path).close()
    for mode in (0o700, 0o755):
        path.chmod(mode)
        (path / "store").chmod(mode)
        for way in ("store", "reader"):
            [line] = children.run("open_as_nobody", path, way)[1]
            assert line.startswith(f"StoreReadOnly | cannot use {path}: Permission denied"), line


@as_root
def test_unwritable_directory_is_rejected(tmp_path: Path) -> None:
    make_world_readable(tmp_path)
    path = tmp_path / ".graft"
    path.mkdir(mode=0o555)
    [line] = children.run("open_as_nobody", path, "store")[1]
    assert line.startswith(f"StoreReadOnly | cannot use {path}: Permission denied |  make it writable for this user"), (
        line
    )
    assert os.listdir(path) == []


# The format


def test_newer_format_is_rejected_without_changes(tmp_path: Path) -> None:
    path = tmp_path / ".graft"
    open_store(path).close()
    (path / "format").write_text('{"format":7,"made_by":"graft 9.1.0"}\n')
    (path / "store" / "data.mdb").write_bytes(b"a layout that nobody knows")
    before = (path / "store" / "data.mdb").read_bytes(), (path / "lock").read_bytes()
    for way in (open_store, open_reader):
        with pytest.raises(StoreFormatUnknown) as caught:
            way(path)
        assert re.fullmatch(
            rf"{path} has storage format 7, written by graft 9.1.0; "
            rf"this is graft \S+, which supports formats up to {ENCRYPTED_FORMAT}\n"
            r"  use that version or a newer one; nothing was changed",
            str(caught.value),
        )
    assert ((path / "store" / "data.mdb").read_bytes(), (path / "lock").read_bytes()) == before


@pytest.mark.parametrize("content", ["", "{}", "[1]", '{"format":"x","made_by":""}', "\0\0\0"])
def test_unreadable_format_file_is_reported(tmp_path: Path, content: str) -> None:
    path = tmp_path / ".graft"
    open_store(path).close()
    (path / "format").write_text(content)
    assert refuse(path, StoreCorrupt).startswith(f"{path}/format cannot be read: ")


def test_a_missing_format_or_store_is_not_a_new_directory(tmp_path: Path) -> None:
    path = tmp_path / ".graft"
    open_store(path).close()
    (path / "format").rename(tmp_path / "format")
    assert f"{path}/format is missing" in refuse(path, StoreCorrupt)
    (tmp_path / "format").rename(path / "format")
    (path / "store").rename(tmp_path / "store")
    assert f"{path}/store is missing" in refuse(path, StoreCorrupt)
    (tmp_path / "store").rename(path / "store")
    (path / "store" / "data.mdb").unlink()
    assert f"{path}/store/data.mdb is missing" in refuse(path, StoreCorrupt)


@pytest.mark.parametrize("left", [["lock"], ["lock", "format.new"], ["lock", "store.new"], ["store.new", "format"]])
def test_interrupted_initialization_is_completed_on_next_open(tmp_path: Path, left: list[str]) -> None:
    path, other = tmp_path / ".graft", tmp_path / "other"
    open_store(other).close()
    path.mkdir()
    for name in left:
        if name == "store.new":
            (path / name).mkdir()
            (path / name / "data.mdb").write_bytes((other / "store" / "data.mdb").read_bytes()[:5000])
        else:
            (path / name).write_bytes((other / name).read_bytes() if name == "format" else b"")
    store = open_store(path)
    store.commit(WriteBatch(hard_state=b"x"))
    store.close()
    assert sorted(os.listdir(path)) == [".gitignore", "format", "lock", "store"]


def test_migrations_run_step_by_step_and_survive_a_crash(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    write_format(layout, FORMAT - 2)
    ran: list[str] = []

    def step(name: str, layout: Layout) -> None:
        ran.append(name)
        if name == "b" and ran.count("b") == 1:
            raise RuntimeError("crash")

    steps = {FORMAT - 2: lambda layout: step("a", layout), FORMAT - 1: lambda layout: step("b", layout)}
    with pytest.raises(RuntimeError):
        run_migrations(layout, steps)
    run_migrations(layout, steps)
    assert ran == ["a", "b", "b"]
    run_migrations(layout, steps)
    assert ran == ["a", "b", "b"]


def test_old_format_without_migration_is_rejected(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    write_format(layout, FORMAT - 1)
    with pytest.raises(StoreFormatUnknown, match="write a backup with the version of Graft that made it"):
        run_migrations(layout, {})


# The lock


def test_lock_error_names_owner(tmp_path: Path) -> None:
    path = tmp_path / ".graft"
    child = children.start("hold", path, stdin=subprocess.PIPE)
    try:
        assert child.stdout is not None
        pid = int(child.stdout.readline().split()[1])
        with pytest.raises(StoreHeld) as caught:
            open_store(path)
        assert re.fullmatch(
            rf"{path} is held by process {pid} \(graft run flow.toml, since [-\d ]*\d\d:\d\d\)\n"
            r"  wait for it to finish, stop it, or choose another directory with --data",
            str(caught.value),
        )
        assert caught.value.pid == pid
        # A reader needs no lock.
        reader = open_reader(path)
        assert reader.get("runs", b"counter") == b"1"
        assert reader.owner is not None
        assert reader.owner.is_alive()
        reader.close()
    finally:
        child.communicate()
    store = open_store(path)
    assert store.get("runs", b"counter") == b"1"
    store.close()


def test_lock_records_non_utf8_command_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.argv", ["/bin/graft", "run", os.fsdecode(b"caf\xe9.toml"), "--token", "secret"])
    lock = DirectoryLock.acquire(tmp_path / "lock")
    assert lock.owner.command == "graft run caf\\udce9.toml"
    lock.release(None)


def test_process_cannot_open_store_twice(tmp_path: Path) -> None:
    path = tmp_path / ".graft"
    store = open_store(path, command="graft test")
    with pytest.raises(StoreHeld, match=rf"is held by process {os.getpid()} \(graft test, since"):
        open_store(path)
    with pytest.raises(StorageError, match="already open in this process"):
        open_reader(path)
    store.commit(WriteBatch(hard_state=b"unharmed"))
    store.close()


def test_killed_owner_releases_lock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next open does not wait for the orphan timeout."""
    monkeypatch.setattr("graft.storage.lock.ORPHAN_TIMEOUT_SECONDS", 600.0)
    path = tmp_path / ".graft"
    child = children.start("hold", path, stdin=subprocess.PIPE)
    assert child.stdout is not None
    pid = int(child.stdout.readline().split()[1])
    child.kill()
    child.communicate()
    owner = read_lock_owner(path / "lock")
    assert owner is not None
    assert (owner.pid, owner.is_alive(), owner.closed_at) == (pid, False, None)
    started = time.monotonic()
    store = open_store(path)
    assert time.monotonic() - started < 300
    store.close()


def test_reused_pid_is_not_mistaken_for_owner() -> None:
    ours = LockOwner.of_this_process("graft")
    assert ours.is_alive()
    assert start_time(os.getpid()) == ours.started > 0
    assert not evolve(ours, started=ours.started - 1).is_alive()
    assert not evolve(ours, boot="another boot").is_alive()


def test_lock_outliving_its_owner_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("graft.storage.lock.ORPHAN_TIMEOUT_SECONDS", 0.1)
    path = tmp_path / "lock"
    lock = DirectoryLock.acquire(path, "graft run")
    lock._write(evolve(lock.owner, started=1))
    with pytest.raises(StoreHeld, match=r"still held by a child of process \d+ \(graft run, "):
        DirectoryLock.acquire(path)
    lock.release(None)
    DirectoryLock.acquire(path).release(None)


@pytest.mark.parametrize("content", [b"", b"garbage", b"\xff\xfe", b"[]", b'{"pid":"x"}', b"7", b"{}" * 9000])
def test_invalid_lock_file_content_is_ignored(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / ".graft"
    open_store(path).close()
    (path / "lock").write_bytes(content)
    open_store(path).close()
    owner = read_lock_owner(path / "lock")
    assert owner is not None
    assert owner.pid == os.getpid()


def test_owner_description_includes_host_and_date() -> None:
    owner = evolve(LockOwner.of_this_process("graft run"), since=0.0, host="elsewhere", pid=7)
    assert re.fullmatch(
        r"process 7 on host elsewhere \(graft run, since 19\d\d-\d\d-\d\d \d\d:\d\d\)", owner.describe()
    )


@pytest.mark.parametrize(("before", "after"), [(0o755, 0o700), (0o777, 0o700), (0o750, 0o750), (0o711, 0o711)])
def test_a_directory_that_everyone_can_read_becomes_private(tmp_path: Path, before: int, after: int) -> None:
    for _ in ("empty", "with data"):
        tmp_path.chmod(before)
        open_store(tmp_path).close()
        assert tmp_path.stat().st_mode & 0o777 == after


def test_a_volume_of_another_owner_gets_private_subdirectories(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def chmod(path: Path, mode: int) -> None:
        if path == tmp_path:
            raise PermissionError
        os.chmod(path, mode)

    open_store(tmp_path).close()
    (tmp_path / "logs").mkdir(0o755)
    tmp_path.chmod(0o777)
    monkeypatch.setattr(Path, "chmod", chmod)
    open_store(tmp_path).close()
    assert {(tmp_path / name).stat().st_mode & 0o777 for name in ("logs", "files", "bundles", "scratch")} == {0o700}
