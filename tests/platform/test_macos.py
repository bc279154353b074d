"""Behaviour of macOS that the portable code path must allow for."""

import errno
import os
import stat
import subprocess
import sys

import psutil
import pytest

from graft.api.bundles import BundledFile
from graft.dispatch.workspaces import unpack
from graft.errors import StorageError
from graft.platform import processes
from graft.service.maintenance.directory_archive import extract_archive, write_archive
from graft.storage.blobs import BlobDirectory
from graft.storage.lock import DirectoryLock
from graft.storage.store import open_store
from graft.use_cases.connections.stored_runs import StoredRuns
from graft_dsl import compile_file
from tests.service.test_bundles import opened
from tests.support.waiting import until

HOLD_WRITE_LOCK = "import lmdb, sys; held = lmdb.open(sys.argv[1], lib_version=0).begin(write=True); input('\\n')"


def test_setting_the_clock_does_not_change_the_identity_of_a_process(monkeypatch):
    monkeypatch.setattr(processes, "LINUX", False)
    monkeypatch.setattr(processes, "psutil", psutil, raising=False)
    monkeypatch.setattr(psutil, "MACOS", True)
    before, create_time = processes.start_time(os.getpid()), psutil.Process.create_time
    monkeypatch.setattr(psutil.Process, "create_time", lambda process: create_time(process) + 3600)
    assert processes.start_time(os.getpid()) == before > 0


@pytest.mark.slow
def test_a_write_lock_that_outlives_its_owner_is_reported_and_not_waited_for(tmp_path, monkeypatch):
    monkeypatch.setattr("graft.storage.environment.LINUX", False)
    open_store(tmp_path).close()
    DirectoryLock.acquire(tmp_path / "lock").release(closed_at=None)  # as a killed owner leaves it
    command = [sys.executable, "-c", HOLD_WRITE_LOCK, tmp_path / "store"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        owner.stdout.readline()
        monkeypatch.setattr("graft.storage.environment.PROBE_SECONDS", [0.1])
        with pytest.raises(StorageError, match="previous owner was killed"):
            open_store(tmp_path)
        owner.communicate(b"\n")
    monkeypatch.setattr("graft.storage.environment.PROBE_SECONDS", [600])
    open_store(tmp_path).close()


def test_a_follower_stops_when_the_owner_dies_although_another_took_over(tmp_path, monkeypatch):
    monkeypatch.setattr("graft.use_cases.connections.stored_runs.LINUX", False)
    monkeypatch.setattr(StoredRuns, "is_finished", lambda self, run_id: False)
    store = open_store(tmp_path)
    try:
        runs = StoredRuns(str(tmp_path), None)
        assert runs._is_active("run")
        monkeypatch.setattr("graft.storage.lock.start_time", lambda pid: 0)
        assert not runs._is_active("run")
    finally:
        store.close()


@pytest.fixture
def apple_rename(monkeypatch):
    """Refuse to rename a directory without write permission, even within its parent: see Apple's rename(2)."""
    original = os.rename

    def rename(source, target, **options):
        if not options and os.path.isdir(source) and not os.stat(source).st_mode & stat.S_IWUSR:
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), source)
        original(source, target, **options)

    monkeypatch.setattr(os, "rename", rename)


def test_read_only_code_is_unpacked(tmp_path, apple_rename):
    blobs = BlobDirectory(tmp_path / "files")
    blob = blobs.put([b"text"])
    target = tmp_path / "bundles" / "one"
    unpack(blobs, [BundledFile("sub/a", blob.size, blob.sha256)], target, tmp_path, is_read_only=True)
    assert (target / "sub/a").read_text() == "text"
    assert stat.S_IMODE(target.stat().st_mode) == 0o555


def test_a_read_only_directory_is_restored_from_its_archive(tmp_path, apple_rename):
    root = tmp_path / "scratch"
    root.mkdir()
    (root / "a").write_text("text")
    root.chmod(0o500)
    write_archive(str(root), str(tmp_path / "archive"), bytes(32), str(root))
    extract_archive(str(tmp_path / "copy"), str(tmp_path / "archive"), bytes(32), str(root))
    assert (tmp_path / "copy/a").read_text() == "text"
    assert stat.S_IMODE((tmp_path / "copy").stat().st_mode) == 0o500


async def test_a_scratch_directory_that_a_step_made_read_only_is_removed(tmp_path, apple_rename):
    command = "cd $GRAFT_SCRATCH && touch a && chmod 500 ."
    (tmp_path / "flow.toml").write_text(f"graft = 1\n[nodes.a]\nrun = '{command}'\n")
    async with opened(tmp_path) as (_, client):
        run_id = await client.start(compile_file(tmp_path / "flow.toml").plan, base=tmp_path)
        assert (await client.wait(run_id)).status == "succeeded"
        await until(lambda: not list(tmp_path.glob("*/scratch/*/a")))
