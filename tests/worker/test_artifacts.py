"""Storing and staging step files, in process and in worker hosts."""

from __future__ import annotations

import errno
import json
import os
import threading
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from graft.plan import Node
from graft.plan.actions import ExecAction, PythonAction, RunAction
from graft.storage.blobs import BlobDirectory
from graft.worker.files.artifacts import StepFiles
from tests.support.attempts import Bench, const, everywhere, everywhere_in_ci, value
from tests.support.waiting import until

VAR = ("var", "make.out")


async def make(bench: Bench, text: str = "hello", name: str = "out.txt") -> Any:
    outcome = await bench.run(f"mkdir -p $(dirname {name}); printf {text} > {name}", output="file", output_path=name)
    bench.values["make.out"] = made = json.loads(outcome.value or b"")
    return made


@everywhere
async def test_stored_file_is_staged_for_every_input_kind(bench: Bench, tmp_path: Path) -> None:
    await make(bench, name="sub/out.txt")
    (bench.base / "sub" / "out.txt").unlink()  # as on another machine
    code = "from pathlib import Path\ndef read(path, more): return [Path(path).read_text(), len(more), more[0][-7:]]\n"
    (bench.base / "steps.py").write_text(code)
    assert value(await bench.do(RunAction('cat "$F"', env=("dict", (("const", "F"), VAR))))) == "hello"
    assert value(await bench.do(ExecAction(("list", ("const", "cat"), VAR)))) == "hello"
    assert value(await bench.do(RunAction("cat", stdin=VAR))) == "hello"
    table = ("dict", (("const", "path"), VAR), (("const", "more"), ("list", VAR, VAR)))
    for isolation in ("thread", "process"):
        action = PythonAction("steps:read", table, isolation)
        assert value(await bench.do(action)) == ["hello", 2, "out.txt"]
    assert list((tmp_path / "files" / "handed").iterdir()) == []  # staged copies are removed


@everywhere_in_ci
async def test_missing_stored_file_is_requested(bench: Bench, tmp_path: Path) -> None:
    made = await make(bench)
    (tmp_path / "files" / made["sha256"]).unlink()
    outcome = await bench.do(RunAction("cat", stdin=VAR))
    assert (outcome.status, outcome.lacks) == ("lost", made["sha256"])
    assert outcome.error is not None
    assert outcome.error.title.startswith("the file out.txt is not available on this member: the stored file")


@everywhere_in_ci
async def test_artifacts_are_collected_by_pattern(bench: Bench, tmp_path: Path) -> None:
    (tmp_path / "outside").write_text("secret")
    script = "mkdir -p a/b c; echo 1 > a/b/x.txt; echo 2 > c/y; echo 3 > c/z; mkfifo c/f; ln -s ../../outside a/o.txt"
    outcome = await bench.do(RunAction(script), artifacts=("**/*.txt", "c", "none/*"))
    artifacts = json.loads(outcome.artifacts or b"")
    assert [artifact["path"] for artifact in artifacts] == ["a/b/x.txt", "c/y", "c/z"]
    assert all((tmp_path / "files" / artifact["sha256"]).is_file() for artifact in artifacts)
    assert bench.log() == [
        "graft warning: `**/*.txt` in `artifacts` skips links that lead outside: a/o.txt",
        f"graft warning: `none/*` in `artifacts` matches no file: looked for {bench.base}/none/*",
    ]


@everywhere
@pytest.mark.slow
async def test_failed_step_stores_its_artifacts(bench: Bench) -> None:
    outcome = await bench.do(RunAction("echo why > report; exit 3", cwd="."), artifacts=("report",))
    assert (outcome.status, [artifact["size"] for artifact in json.loads(outcome.artifacts or b"")]) == ("failed", [4])
    (bench.base / "steps.py").write_text(
        f"def fail():\n    open('{bench.base}/report', 'w').close()\n    raise KeyError(1)\n"
    )
    for isolation in ("thread", "process"):
        action = PythonAction("steps:fail", const({}), isolation)
        outcome = await bench.do(action, artifacts=("repo*",))
        assert outcome.error is not None
        assert (outcome.error.type, bool(outcome.artifacts)) == ("python.KeyError", True)


async def test_too_many_artifacts_are_rejected(bench: Bench) -> None:
    outcome = await bench.do(RunAction("mkdir d; cd d; seq 1001 | xargs touch"), artifacts=("d/*",))
    assert outcome.error is not None
    assert (outcome.error.type, outcome.artifacts) == ("too_large", None)
    assert "`artifacts` matches 1001 files" in outcome.error.title


async def test_full_disk_loses_the_attempt(bench: Bench, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def full(descriptor: int, chunk: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("graft.storage.blobs.directory._write", full)
    for more in ({"output": "file", "output_path": "out"}, {}):
        action = RunAction("echo data > out", **more)  # type: ignore[arg-type]
        outcome = await bench.do(action, artifacts=("out",))
        assert outcome.error is not None
        assert (outcome.status, outcome.error.type) == ("lost", "shortage")
        assert "no space left for the files in" in outcome.error.title
        # A step that may have had its effect must not be retried as a shortage.
        outcome = await bench.do(action, artifacts=("out",), effect="once")
        assert outcome.error is not None
        assert (outcome.status, outcome.error.type) == ("lost", "lost_member")
    assert os.listdir(tmp_path / "files") == []


async def test_function_stores_a_file_with_ctx_keep(bench: Bench, tmp_path: Path) -> None:
    (tmp_path / "made").write_text("made")
    (bench.base / "steps.py").write_text("def make(path, ctx):\n    return ctx.keep(path)\n")
    made = value(await bench.call("steps:make", path=str(tmp_path / "made")))
    assert made == {"path": str(tmp_path / "made"), "size": 4, "sha256": sha256(b"made").hexdigest(), "kept": True}
    assert (tmp_path / "files" / made["sha256"]).read_bytes() == b"made"


def test_node_has_no_artifacts_by_default() -> None:
    assert Node("n", RunAction("true")).artifacts == ()


async def test_file_is_passed_as_its_record_without_a_store(bench: Bench) -> None:
    made = await make(bench)
    bench.worker._resources.blobs = None
    assert json.loads(value(await bench.do(RunAction("cat", stdin=VAR)))) == made


@everywhere
@pytest.mark.slow
async def test_files_output_is_sorted_by_name(bench: Bench, tmp_path: Path) -> None:
    make_two = "mkdir parts; printf b > parts/b.csv; printf a > parts/a.csv; printf c > parts/c.txt"
    made = value(await bench.run(make_two, output="files", output_path="parts/*.csv"))
    assert [(artifact["path"], artifact["size"], artifact["kept"]) for artifact in made] == [
        ("parts/a.csv", 1, True),
        ("parts/b.csv", 1, True),
    ]
    bench.values["make.out"] = made
    (bench.base / "parts" / "a.csv").unlink()  # as on another machine
    code = "from pathlib import Path\ndef read(paths): return [Path(each).read_text() for each in paths]\n"
    (bench.base / "steps.py").write_text(code)
    action = PythonAction("steps:read", ("dict", (("const", "paths"), VAR)), "process")
    assert value(await bench.do(action)) == ["a", "b"]


async def test_files_output_may_be_empty_but_is_bounded(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    assert value(await bench.run("true", output="files", output_path="none/*")) == []
    monkeypatch.setattr("graft.worker.files.artifacts.MAX_ARTIFACTS", 1)
    outcome = await bench.run("touch x1 x2", output="files", output_path="x*")
    assert outcome.error is not None
    assert (outcome.error.type, outcome.error.title[:40]) == ("too_large", "`output_path` matches 2 files; the limit")


async def test_staging_stops_when_the_step_is_cancelled(
    bench: Bench, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Files staged after a slow copy would never be cleaned up."""
    started, may_go_on, is_over = threading.Event(), threading.Event(), threading.Event()
    stage, hand_out = StepFiles._stage, BlobDirectory.hand_out

    def slow(*arguments: Any) -> None:
        started.set()
        may_go_on.wait()
        hand_out(*arguments)

    def to_its_end(*arguments: Any) -> None:
        try:
            stage(*arguments)
        finally:
            is_over.set()

    monkeypatch.setattr(BlobDirectory, "hand_out", slow)
    monkeypatch.setattr(StepFiles, "_stage", to_its_end)
    first, second = [await make(bench, text=name, name=name) for name in ("a", "b")]
    bench.values["make.out"] = [first, second]
    pending = bench.start(bench.assign(ExecAction(("list", ("const", "cat"), VAR))))
    await until(started.is_set)
    pending.cancel()
    monkeypatch.setattr(StepFiles, "close", lambda _: None)
    await pending.wait()
    may_go_on.set()
    await until(is_over.is_set)
    assert len(list((tmp_path / "files" / "handed").iterdir())) == 1


@pytest.mark.parametrize("pattern", ["{a,b}", "$NAME"])
async def test_unmatched_shell_syntax_is_explained(bench: Bench, pattern: str) -> None:
    await bench.do(RunAction("touch a b"), artifacts=(pattern,))
    assert "braces and shell variables are not expanded" in bench.log()[0]
