"""`graft artifacts`, and artifact handling in other commands."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from graft.app.artifacts import local_name
from graft.service.maintenance import blob_collector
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
    ended = graft("run", "flow.toml", "--id", "one")
    assert ended.code == 0, ended.err
    assert "graft artifacts one" in ended.err
    ended = graft("artifacts", "one")
    assert ended.out.splitlines()[0] == "STEP      SIZE  NAME"
    assert {"label[0]  4 B   out/ams.txt", "sheet     8 B   sheet"} < set(ended.out.splitlines())
    assert graft("artifacts").out == ended.out
    ended = graft("artifacts", "one", "get", "--to", "all")
    assert (tmp_path / "all/label[1]/out/fra.txt").read_text() == "fra\n"
    assert "all/sheet/sheet" in ended.out.splitlines()
    ended = graft("artifacts", "one", "get", "sheet", "--to", "one")
    assert (ended.out, (tmp_path / "one/sheet").read_text()) == ("one/sheet\n", "ams\nfra\n")
    ended = graft("artifacts", "one", "get", "label", "fra.*", "--to", "two")
    assert ended.out.split() == ["two/out/fra.txt"]
    ended = graft("artifacts", "one", "ls", "sheet", "--json")
    found = json.loads(ended.out)
    assert (found["type"], found["run"], found["path"], found["name"], found["size"]) == (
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
        ended = graft("artifacts", "one", "get", "sheet", "--to", "got", "--server", address, "--json")
        assert json.loads(ended.out)["file"] == "got/sheet"
        assert (tmp_path / "got/sheet").read_text() == "ams\nfra\n"


def test_doctor_finds_missing_and_corrupt_artifacts(graft: Graft, tmp_path: Path) -> None:
    assert graft("run", "flow.toml", "--id", "one").code == 0
    assert ", 3 files, " in graft("doctor").err
    kept = sorted(path for path in (tmp_path / ".graft/files").iterdir() if len(path.name) == 64)
    kept[0].unlink()
    kept[1].chmod(0o644)
    kept[1].write_text("rot")
    ended = graft("doctor")
    assert ended.code == 1
    assert f"files/{kept[0].name[:12]}…: missing: referenced by run one" in ended.out
    assert "restore them with `graft restore BACKUP .graft --files`" in ended.err
    assert f"files/{kept[1].name[:12]}…: the stored file" in ended.out


def test_removing_run_deletes_its_artifacts(graft: Graft, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blob_collector, "MTIME_LAG_SECONDS", -1.0)  # otherwise recent files are not collected
    assert graft("run", "flow.toml", "--id", "one").code == 0
    assert graft("rm", "one").code == 0
    assert [path.name for path in (tmp_path / ".graft/files").iterdir() if len(path.name) == 64] == []


@pytest.mark.parametrize(
    ("name", "place"), [("a/b.txt", "a/b.txt"), ("/etc/passwd", "passwd"), ("../../x", "x"), ("a/../../x", "x")]
)
def test_artifact_name_cannot_escape_directory(name: str, place: str) -> None:
    assert local_name(name) == place
