"""`graft artifacts`, and artifact handling in other commands."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from graft.service.maintenance import blob_collector
from graft.use_cases.operations.artifacts import local_name
from tests.support.background import background_server
from tests.support.commands import Graft

FLOW = """
    graft = 1
    name = "labels"

    [nodes.label]
    for_each = ["ams", "fra"]
    run = 'mkdir -p out; echo "$W" > out/$W.txt'
    env = { W = "${ item }" }
    output = "file"
    output_path = "out/${ item }.txt"

    [nodes.sheet]
    needs = ["label"]
    run = "cat out/*.txt > sheet"
    artifacts = ["sheet"]
"""


@pytest.fixture(autouse=True)
def flow(write: Any) -> None:
    write("flow.toml", FLOW)


def test_list_and_download(graft: Graft, tmp_path: Path) -> None:
    result = graft("run", "flow.toml", "--id", "one")
    assert result.code == 0, result.err
    assert "graft artifacts one" in result.err
    result = graft("artifacts", "one")
    assert result.out.splitlines()[0] == "STEP      SIZE  NAME"
    assert {"label[0]  4 B   out/ams.txt", "sheet     8 B   sheet"} < set(result.out.splitlines())
    assert graft("artifacts").out == result.out
    result = graft("artifacts", "one", "get", "--to", "all")
    assert (tmp_path / "all/label[1]/out/fra.txt").read_text() == "fra\n"
    assert "all/sheet/sheet" in result.out.splitlines()
    result = graft("artifacts", "one", "get", "sheet", "--to", "one")
    assert (result.out, (tmp_path / "one/sheet").read_text()) == ("one/sheet\n", "ams\nfra\n")
    result = graft("artifacts", "one", "get", "label", "fra.*", "--to", "two")
    assert result.out.split() == ["two/out/fra.txt"]
    result = graft("artifacts", "one", "ls", "sheet", "--json")
    record = json.loads(result.out)
    assert (record["type"], record["run"], record["path"], record["name"], record["size"]) == (
        "artifact",
        "one",
        "sheet",
        "sheet",
        8,
    )
    assert graft("artifacts", "one", "ls", "sheet", "none").err == "run one has no matching artifacts\n"


def test_list_and_download_from_server(graft: Graft, tmp_path: Path) -> None:
    with background_server(tmp_path / "server") as address:
        assert graft("run", "flow.toml", "--id", "one", "--server", address).code == 0
        assert "sheet     8 B   sheet" in graft("artifacts", "one", "--server", address).out
        result = graft("artifacts", "one", "get", "sheet", "--to", "got", "--server", address, "--json")
        assert json.loads(result.out)["file"] == "got/sheet"
        assert (tmp_path / "got/sheet").read_text() == "ams\nfra\n"


def test_doctor_finds_missing_and_corrupt_artifacts(graft: Graft, tmp_path: Path) -> None:
    assert graft("run", "flow.toml", "--id", "one").code == 0
    assert ", 3 files, " in graft("doctor").err
    stored = sorted(path for path in (tmp_path / ".graft/files").iterdir() if len(path.name) == 64)
    stored[0].unlink()
    stored[1].chmod(0o644)
    stored[1].write_text("rot")
    result = graft("doctor")
    assert result.code == 1
    assert f"files/{stored[0].name[:12]}…: missing: referenced by run one" in result.out
    assert "restore them with `graft restore BACKUP .graft --files`" in result.err
    assert f"files/{stored[1].name[:12]}…: the stored file" in result.out


def test_removing_run_deletes_its_artifacts(graft: Graft, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blob_collector, "MTIME_LAG_SECONDS", -1.0)  # otherwise recent files are not collected
    assert graft("run", "flow.toml", "--id", "one").code == 0
    assert graft("rm", "one").code == 0
    assert [path.name for path in (tmp_path / ".graft/files").iterdir() if len(path.name) == 64] == []


@pytest.mark.parametrize(
    ("name", "destination"), [("a/b.txt", "a/b.txt"), ("/etc/passwd", "passwd"), ("../../x", "x"), ("a/../../x", "x")]
)
def test_artifact_name_cannot_escape_directory(name: str, destination: str) -> None:
    assert local_name(name) == destination
