"""The migration from storage format 1, under kills, full disks, damage and other processes."""

import itertools
import json
import shutil
import signal
import struct
import subprocess
import sys
from contextlib import ExitStack, closing

import lmdb
import pytest

from graft.errors import StoreCorrupt
from graft.interfaces import TABLES, LogBounds
from graft.storage.check import verify
from graft.storage.compaction import compact
from graft.storage.lock import DirectoryLock
from graft.storage.reader import open_reader
from graft.storage.store import open_store
from tests.compatibility.releases import V0_1_0_FORMAT_1, unpack_fixture
from tests.support.terminals import Program, graft_process

# Opens a directory and dies at the Nth write; a `pwrite` is torn in half.
KILLED = """
import os, sys
from graft.storage.reader import open_reader
remaining = int(sys.argv[2])
def intercept(name, original):
    def call(*args):
        global remaining
        remaining -= 1
        if remaining < 0:
            if name == "pwrite":
                original(args[0], args[1][: len(args[1].rstrip(bytes(1))) // 2], args[2])
            os.kill(os.getpid(), 9)
        return original(*args)
    setattr(os, name, call)
for name in ("pwrite", "fsync", "fdatasync", "replace", "unlink"):
    intercept(name, getattr(os, name))
open_reader(sys.argv[1])
"""
DISK_FULL = """
import resource, sys
from graft.storage.reader import open_reader
resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))
open_reader(sys.argv[1])
"""


@pytest.fixture
def data(tmp_path):
    unpack_fixture(V0_1_0_FORMAT_1, tmp_path)
    return tmp_path / "standalone"


def format_of(data):
    return json.loads((data / "format").read_text())["format"]


def old_contents(data):
    """Read a format 1 directory without Graft."""
    with lmdb.open(str(data / "store"), max_dbs=32) as environment, environment.begin() as transaction:

        def rows(table):
            cursor = transaction.cursor(environment.open_db(table.encode(), txn=transaction, create=False))
            return {key: value[4:] for key, value in cursor}

        head = rows("head")
        numbers = [number for (number,) in struct.iter_unpack(">Q", head[b"head"])]
        suffix = ".odd" if sum(numbers[5:]) % 2 else ""
        entries = [(int.from_bytes(key), int.from_bytes(value[:8]), value[8:]) for key, value in rows("log").items()]
        return LogBounds(*numbers[:4]), head[b"hard"], entries, {table: rows(table + suffix) for table in TABLES}


def contents(data, opener=open_store):
    with closing(opener(data)) as store:
        bounds = store.bounds()
        entries = [(entry.index, entry.term, entry.data) for entry in store.entries(bounds.first, bounds.last)]
        return bounds, store.hard_state(), entries, {table: dict(store.scan(table)) for table in TABLES}


def damage(data, payload):
    file = data / "store/data.mdb"
    file.write_bytes(file.read_bytes().replace(payload, payload[:-1] + bytes([payload[-1] ^ 1])))


def test_the_fixture_has_an_unapplied_tail_and_an_installed_snapshot(data):
    bounds = old_contents(data)[0]
    assert bounds.applied < bounds.last
    assert b"runs.odd" in (data.parent / "data/b/store/data.mdb").read_bytes()


@pytest.mark.parametrize("opener", [open_store, open_reader])
@pytest.mark.parametrize("name", ["standalone", "data/a", "data/b", "data/c"])
def test_log_vote_and_state_survive(data, name, opener):
    data = data.parent / name
    expected = old_contents(data)
    assert contents(data, opener) == expected
    assert format_of(data) == 2
    assert not verify(data).damages


@pytest.mark.parametrize("operation", [compact, verify])
def test_maintenance_migrates_and_preserves_the_time_of_the_crash(data, operation):
    expected, crashed_at = old_contents(data), (data / "lock").stat().st_mtime
    operation(data)
    assert (data / "lock").stat().st_mtime == pytest.approx(crashed_at, abs=0.002)
    assert contents(data) == expected


def test_a_kill_at_any_write_loses_nothing(data):
    expected = old_contents(data)
    for writes in itertools.count():
        copy = shutil.copytree(data, data.with_name(f"copy-{writes}"))
        code = subprocess.call([sys.executable, "-c", KILLED, copy, str(writes)])
        assert contents(copy) == expected
        if code == 0:
            break
        assert code == -signal.SIGKILL
    assert writes >= 7


def test_a_full_disk_leaves_the_old_format_intact(data):
    expected = old_contents(data)
    result = subprocess.run([sys.executable, "-c", DISK_FULL, data], capture_output=True, text=True, check=False)
    assert "StoreFull" in result.stderr
    assert old_contents(data) == expected
    assert contents(data) == expected


def test_concurrent_commands_all_succeed(data):
    with ExitStack() as stack:
        programs = [stack.enter_context(Program("runs", "--data", ".", cwd=data)) for _ in range(4)]
        for program in programs:
            assert program.end() == 0, program.err
            assert "crashed" in program.out


@pytest.mark.parametrize("command", ["runs", "resume crashed", "run flow.toml"])
def test_a_directory_in_use_by_the_old_release_is_left_alone(data, command):
    (data.parent / "flow.toml").write_text('graft = 1\nname = "x"\nnodes.a.value = 1\n')
    expected = old_contents(data)
    lock = DirectoryLock.acquire(data / "lock", "graft serve")
    try:
        code, _, err = graft_process(*command.split(), "--data", data.name, cwd=data.parent)
    finally:
        lock.release(None)
    assert code != 0
    assert f"process {lock.owner.pid} (graft serve" in err
    assert "older release" in err
    assert (format_of(data), old_contents(data)) == (1, expected)


@pytest.mark.parametrize("part", ["unapplied entry", "vote", "truncated file"])
def test_damage_is_reported_and_nothing_is_converted(data, part):
    _, vote, entries, _ = old_contents(data)
    file = data / "store/data.mdb"
    if part == "truncated file":
        file.write_bytes(file.read_bytes()[:16384])
    else:
        damage(data, vote if part == "vote" else entries[-1][2])
    before = file.read_bytes()
    with pytest.raises(StoreCorrupt):
        open_store(data)
    assert (format_of(data), file.read_bytes()) == (1, before)


def test_a_damaged_entry_that_the_state_covers_is_dropped(data):
    data = data.parent / "data/a"
    bounds, vote, entries, state = old_contents(data)
    position = bounds.applied - bounds.first - 3
    damage(data, entries[position][2])
    assert contents(data)[1:] == (vote, entries[position + 1 :], state)
