"""`graft backup` of an idle directory, and of a cluster with failing members."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pytest

from graft.errors import Unreachable
from tests.cli.cluster.test_operator_commands import Cluster
from tests.support.background import background_server
from tests.support.commands import Graft
from tests.support.forking import start_forked
from tests.support.waiting import until_sync

FLOW = """
    graft = 1
    name = "hello"
    [nodes.first]
    run = "echo first >> ran; echo 7"
    output = "json"
    [nodes.second]
    needs = ["first"]
    run = "echo second >> ran; while ! test -e go; do sleep 0.05; done"
    [outputs]
    seven = "${ first.out }"
"""


@pytest.fixture(autouse=True)
def flows(write: Any) -> None:
    write("flow.toml", FLOW)


def outputs(graft: Graft, run_id: str, data: str) -> Any:
    return json.loads(graft("show", run_id, "--json", "--data", data).out.splitlines()[0])["outputs"]


def test_backup_of_idle_directory(graft: Graft, tmp_path: Path) -> None:
    (tmp_path / "go").touch()
    assert graft("run", "flow.toml", "--id", "kept").code == 0
    data = tmp_path / ".graft" / "store" / "data.mdb"
    before = data.read_bytes()
    result = graft("backup", "b", "--json")
    size = (tmp_path / "b").stat().st_size
    assert (result.code, json.loads(result.out)) == (0, {"file": "b", "bytes": size, "files": 0, "missing": 0})
    assert data.read_bytes() == before
    assert graft("restore", "b", "new").err.startswith("restored new: 1 run,")
    assert outputs(graft, "kept", "new") == {"seven": 7}
    result = graft("run", "flow.toml", "--from", "second", "--data", "new")
    assert result.code == 0


def test_a_url_is_not_taken_for_a_path(graft: Graft, tmp_path: Path) -> None:
    (tmp_path / "go").touch()
    (tmp_path / "s3:" / "bucket").mkdir(parents=True)
    assert graft("run", "flow.toml").code == 0
    assert graft("backup", "b").code == 0
    url = "s3://bucket/b"
    for words in (("backup", url), ("restore", url, "new"), ("restore", "b", url)):
        result = graft(*words)
        assert result.code == 2
        assert f"{url} is a URL, but a local path is required" in result.err
    assert not list((tmp_path / "s3:" / "bucket").iterdir())
    assert "delete the object `owner`" in graft("restore", "b", "new").err


def test_backup_after_process_is_killed(graft: Graft, tmp_path: Path) -> None:
    """The backup includes changes that are only in the log."""
    command = [sys.executable, "-m", "graft", "run", "flow.toml", "--id", "cut"]
    with start_forked(command, cwd=tmp_path, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE) as process:
        ran = tmp_path / "ran"
        until_sync(lambda: ran.exists() and "second" in ran.read_text())
        os.kill(process.pid, signal.SIGKILL)
    assert graft("backup", "b").code == 0
    assert graft("restore", "b", "new").code == 0
    (tmp_path / "go").touch()
    assert graft("resume", "cut", "--data", "new").code == 0
    assert outputs(graft, "cut", "new") == {"seven": 7}
    assert (tmp_path / "ran").read_text().split().count("first") == 1  # its result was in the backup


def test_missing_directory_is_rejected(graft: Graft, tmp_path: Path) -> None:
    result = graft("backup", "b")
    assert result.code != 0
    assert ".graft" in result.err
    assert [path.name for path in tmp_path.iterdir()] == ["flow.toml"]


# Artifacts

KEEPS = """
    graft = 1
    name = "keeps"
    [nodes.make]
    run = "echo one > made; echo two > other"
    output = "file"
    output_path = "made"
    artifacts = ["other"]
"""


@pytest.fixture
def backed_up(graft: Graft, write: Any) -> None:
    """Create a run with two artifacts and back it up to `full`."""
    write("keeps.toml", KEEPS)
    assert graft("run", "keeps.toml", "--id", "one").code == 0
    assert graft("backup", "full").err.endswith(", with 2 stored files\n")


def texts(graft: Graft, data: str) -> set[str]:
    result = graft("artifacts", "one", "get", "--to", f"got-{data}", "--data", data)
    return {Path(line).read_text() for line in result.out.splitlines()}


@pytest.mark.usefixtures("backed_up")
def test_backup_includes_artifacts(graft: Graft) -> None:
    assert graft("restore", "full", "new").code == 0
    assert texts(graft, "new") == {"one\n", "two\n"}
    assert graft("doctor", "new").code == 0


@pytest.mark.usefixtures("backed_up")
def test_missing_and_corrupt_artifacts_are_restored(graft: Graft, tmp_path: Path) -> None:
    assert json.loads(graft("backup", "runs", "--no-files", "--json").out)["files"] == 0
    assert "without 2 stored files, which the backup excludes: `cp -a` them" in graft("restore", "runs", "new").err
    result = graft("restore", "full", "new", "--files")
    assert (result.code, result.err) == (0, "restored 2 stored files to new\n")
    rotten, _ = sorted(path for path in (tmp_path / "new/files").iterdir() if len(path.name) == 64)
    status = rotten.stat()
    rotten.chmod(0o644)
    rotten.write_bytes(b"rot\n")
    os.utime(rotten, ns=(status.st_atime_ns, status.st_mtime_ns))  # bit rot does not change mtime
    assert "checksum mismatch" in graft("doctor", "new").out
    assert json.loads(graft("restore", "full", "new", "--files", "--json").out)["files"] == 1
    assert texts(graft, "new") == {"one\n", "two\n"}
    assert graft("restore", "runs", "new", "--files").err.startswith("error: runs does not include artifacts")


@pytest.mark.usefixtures("backed_up")
@pytest.mark.parametrize("how", ["changed", "cut"])
def test_corrupt_artifacts_do_not_prevent_restoring_runs(graft: Graft, tmp_path: Path, how: str) -> None:
    data = (tmp_path / "full").read_bytes()
    damaged = data.replace(b"\x04one\n", b"\x04One\n") if how == "changed" else data[: data.index(b"\x04one\n")]
    (tmp_path / "damaged").write_bytes(damaged)
    result = graft("restore", "damaged", "new")
    assert result.code == 1
    assert "the backup is damaged: " in result.err
    assert graft("show", "one", "--data", "new").code == 0
    assert graft("restore", "full", "new", "--files").code == 0
    assert texts(graft, "new") == {"one\n", "two\n"}


@pytest.mark.usefixtures("backed_up")
def test_artifact_missing_at_backup_time_is_reported(graft: Graft, tmp_path: Path) -> None:
    next(path for path in (tmp_path / ".graft/files").iterdir() if len(path.name) == 64).unlink()
    assert "1 more could not be read: run `graft doctor`" in graft("backup", "late").err
    result = graft("restore", "late", "new")
    assert result.code == 0
    assert "without 1 stored file, already missing at backup time" in result.err


class Falling(Cluster):
    """A cluster that loses a member during the first backup."""

    falls = 1

    async def backup(self, *, with_files: bool = True) -> AsyncGenerator[bytes]:
        yield b"all "
        if self.falls:
            self.falls -= 1
            raise Unreachable("the connection is lost", address="n1")
        yield b"state"


def test_backup_fails_over_to_another_member(graft: Graft, tmp_path: Path) -> None:
    with background_server(tmp_path / "server", membership=Falling()) as address:
        result = graft("backup", "b", "--server", address)
    assert (result.code, (tmp_path / "b").read_bytes()) == (0, b"all state")
    assert result.err == "the connection is lost: trying another member\nwrote b: 9 B\n"
