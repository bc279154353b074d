"""A hung file system blocks only the steps that use it."""

from __future__ import annotations

import ctypes
import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from graft.plan.actions import ExecAction, RunAction
from graft.worker.files import file_systems
from tests.support.attempts import Bench, const, everywhere

DETACH = 2  # MNT_DETACH


@pytest.fixture
def hanging(tmp_path: Path) -> Iterator[Path]:
    """Mount a file system that never responds, like a network mount whose server is down."""
    path = tmp_path / "hanging"
    path.mkdir()
    libc = ctypes.CDLL(None, use_errno=True)
    try:
        server = os.open("/dev/fuse", os.O_RDWR)
    except OSError:
        pytest.skip("needs /dev/fuse")
    options = f"fd={server},rootmode=40000,user_id=0,group_id=0".encode()
    if libc.mount(b"hanging", os.fsencode(path), b"fuse", 0, options) != 0:
        os.close(server)
        pytest.skip("needs the right to mount")
    try:
        yield path
    finally:
        os.close(server)  # fails pending operations
        libc.umount2(os.fsencode(path), DETACH)


@everywhere
async def test_hung_mount_does_not_block_other_steps(bench: Bench, hanging: Path) -> None:
    cwd = str(hanging)
    stuck = [
        bench.start(bench.assign(RunAction("true", cwd=cwd), timeout_ms=300)),
        bench.start(bench.assign(ExecAction(const([f"{hanging}/program"])), timeout_ms=300)),
        bench.start(bench.assign(ExecAction(const(["program"]), env=const({"PATH": str(hanging)})), timeout_ms=300)),
        bench.start(bench.assign(RunAction("true", cwd=cwd))),
    ]
    assert json.loads((await bench.run("echo fine")).value or b"") == "fine"
    for item in stuck[:3]:
        assert (await item.wait()).status == "timed_out"
    stuck[3].cancel()
    assert (await stuck[3].wait()).status == "cancelled"
    assert json.loads((await bench.run("echo fine")).value or b"") == "fine"


async def test_mount_that_hangs_later_does_not_block_other_steps(
    bench: Bench, hanging: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The mount still responded when it was probed."""
    monkeypatch.setattr(file_systems, "is_local", lambda directory: directory != str(hanging))
    stuck = bench.start(bench.assign(RunAction("true", cwd=str(hanging)), timeout_ms=500))
    assert json.loads((await bench.run("echo fine")).value or b"") == "fine"
    assert (await stuck.wait()).status == "timed_out"
    assert json.loads((await bench.run("echo fine")).value or b"") == "fine"


async def test_step_runs_on_a_non_local_file_system(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_systems, "is_local", lambda _: False)
    path = bench.base / "a 'directory'"
    path.mkdir()
    outcome = await bench.do(ExecAction(const(["sh", "-c", 'pwd; echo "$@"', "x", "a b", "$c"]), cwd=str(path)))
    assert json.loads(outcome.value or b"") == f"{path}\na b $c"
    missing = await bench.do(ExecAction(const(["no-such-program"])))
    assert missing.error is not None
    assert missing.error.type == "exit.127"
