"""`graft nodes`, and class-based nodes in TOML and Python flows."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.commands import Graft

NODES = """
    import attrs

    @attrs.frozen
    class Batch:
        name: str
        least: int = 3

    class Upload:
        '''Upload a batch.

        All of it.'''
        async def execute(self, ctx, state, config: Batch) -> str:
            return f"{config.name} {config.least}"
"""


@pytest.fixture
def package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, write: Callable[[str, str], Path]) -> None:
    write("site/batches.py", NODES)
    write("site/batches-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: batches\nVersion: 1.0\n")
    write("site/batches-1.0.dist-info/entry_points.txt", "[graft.nodes]\nupload = batches:Upload\nlost = gone:Lost\n")
    monkeypatch.syspath_prepend(tmp_path / "site")
    sys.modules.pop("batches", None)


@pytest.mark.usefixtures("package")
def test_ls_lists_registered_node_types(graft: Graft) -> None:
    listed = graft("nodes", "ls")
    assert listed.code == 0
    assert [line.split()[:2] for line in listed.out.splitlines()[1:]] == [
        ["lost", "gone:Lost"],
        ["upload", "batches:Upload"],
    ]
    assert "no module named `gone`" in listed.out
    lost, upload = map(json.loads, graft("nodes", "ls", "--json").out.splitlines())
    assert lost == {
        "name": "lost",
        "code": "gone:Lost",
        "package": "batches 1.0",
        "problem": "no module named `gone` (required by `lost`)",
    }
    assert upload["with"] == [
        {"name": "name", "type": "string", "required": True},
        {"name": "least", "type": "int", "required": False},
    ]
    assert json.loads(graft("nodes", "show", "upload", "--json").out) == upload


@pytest.mark.usefixtures("package")
def test_flow_uses_node_type_by_name(graft: Graft, write: Callable[[str, str], Path]) -> None:
    flow = write("flow.toml", "[nodes.a]\npython = 'upload'\nwith = { name = 'x' }\n[outputs]\na = '${ a.out }'\n")
    assert json.loads(graft("run", str(flow)).out) == {"a": "x 3"}
    wrong = write("wrong.toml", "[nodes.a]\npython = 'upload'\nwith = { nam = 'x' }\n")
    assert "`upload` has no parameter `nam`" in graft("check", str(wrong)).err


def test_empty_list_explains_registration(graft: Graft) -> None:
    result = graft("nodes", "ls")
    assert (result.code, result.out) == (0, "")
    assert 'entry-points."graft.nodes"' in result.err


def test_show_rejects_unknown_node_type(graft: Graft) -> None:
    result = graft("nodes", "show", "uplod")
    assert result.code == 2
    assert "no package registers a node type `uplod`" in result.err


def test_class_as_task_in_python_flow(graft: Graft, write: Callable[[str, str], Path]) -> None:
    flow = write(
        "shop_of_classes.py",
        NODES
        + """
    from graft import flow, task

    upload = task(Upload)

    @flow
    def monday():
        return {"a": upload(name="x"), "b": upload(name="y", least=1)}
    """,
    )
    result = graft("run", str(flow))
    assert json.loads(result.out) == {"a": "x 3", "b": "y 1"}, result.err
