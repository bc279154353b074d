"""Behaviour of macOS that the portable code path must allow for."""

import os
import subprocess
import sys

import psutil
import pytest

from graft.app.stored_runs import StoredRuns
from graft.errors import StorageError
from graft.platform import processes
from graft.storage import open_store
from graft.storage.lock import DirectoryLock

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
    monkeypatch.setattr("graft.app.stored_runs.LINUX", False)
    monkeypatch.setattr(StoredRuns, "is_finished", lambda self, run_id: False)
    store = open_store(tmp_path)
    try:
        runs = StoredRuns(str(tmp_path), None)
        assert runs._is_active("run")
        monkeypatch.setattr("graft.storage.lock.start_time", lambda pid: 0)
        assert not runs._is_active("run")
    finally:
        store.close()
