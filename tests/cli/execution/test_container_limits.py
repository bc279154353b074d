"""Graft under the restrictions of containers and batch systems: PID namespaces, `ulimit -v` and cgroup v1."""

import fcntl
import json
import os
import subprocess
import time

import pytest

from graft.errors import StorageError
from graft.platform import system
from graft.storage.lock import DirectoryLock
from graft.storage.reader import open_reader
from graft.storage.store import open_store
from tests.support.terminals import COMMAND, Program


def test_owner_in_another_pid_namespace_is_alive(graft, tmp_path):
    (tmp_path / "flow.toml").write_text('graft = 1\n[nodes.slow]\nrun = "sleep 300"')
    with Program("run", "flow.toml", cwd=tmp_path) as owner:
        owner.see("slow")
        lock = tmp_path / ".graft" / "lock"
        lock.write_text(json.dumps(json.loads(lock.read_text()) | {"pid": 1}))  # as seen from another namespace
        assert "running" in graft("runs").out
    assert "interrupted" in graft("runs").out


def test_lock_probe_is_not_mistaken_for_owner(tmp_path, monkeypatch):
    with open(tmp_path / "lock", "w") as probe:
        fcntl.flock(probe, fcntl.LOCK_SH)
        monkeypatch.setattr(time, "sleep", lambda _: probe.close())
        DirectoryLock.acquire(tmp_path / "lock").release(None)


def test_a_pid_collision_in_lmdb_is_explained(tmp_path):
    open_store(tmp_path).close()
    script = "import fcntl, sys; f = open(sys.argv[1], 'r+'); fcntl.lockf(f, 2, 1, int(sys.argv[2])); print(); input()"
    command = [COMMAND[0], "-uc", script, tmp_path / "store" / "lock.mdb", str(os.getpid())]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as twin:
        twin.stdout.readline()  # it has locked the byte that LMDB locks for our PID
        with pytest.raises(StorageError, match="PID namespace"):
            open_reader(tmp_path)
        twin.stdin.write(b"\n")


@pytest.mark.parametrize("kibibytes", [2_000_000, pytest.param(64 << 20, marks=pytest.mark.release)])
def test_commands_work_with_limited_address_space(tmp_path, kibibytes):
    (tmp_path / "flow.toml").write_text("graft = 1\n[nodes.a]\nvalue = 1")
    open_store(tmp_path / ".graft").close()  # records a map size above the limit
    for arguments in ("runs", "run flow.toml", "compact", "run flow.toml --data new"):
        command = ["sh", "-c", f'ulimit -v {kibibytes}; exec "$@" {arguments}', "sh", *COMMAND]
        subprocess.run(command, cwd=tmp_path, check=True)


@pytest.mark.parametrize("group", ["", "docker/abc"])
def test_cgroup_v1_limits_apply(tmp_path, monkeypatch, group):
    monkeypatch.setattr("graft.platform.limits.CGROUP_ROOT", tmp_path)
    monkeypatch.setattr("graft.platform.limits.OWN_CGROUPS", tmp_path / "own")
    files = {
        "own": "5:memory:/docker/abc\n4:cpu,cpuacct:/docker/abc\n0::/",
        "cpu/docker/cpu.cfs_quota_us": -1,
        "cpu/docker/cpu.cfs_period_us": 100000,
        "memory/docker/memory.limit_in_bytes": 9223372036854771712,
        f"cpu/{group}/cpu.cfs_quota_us": 50000,
        f"cpu/{group}/cpu.cfs_period_us": 100000,
        f"memory/{group}/memory.limit_in_bytes": 1 << 20,
    }
    for name, value in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{value}\n")
    assert (system.processors(), system.memory_bytes()) == (0.5, 1 << 20)
