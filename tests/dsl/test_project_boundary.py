"""A flow may only include files from its own project."""

from __future__ import annotations

from pathlib import Path

import pytest

from graft.errors import InvalidFlow
from graft_dsl import Diagnostic, compile_file
from tests.support.python_flows import build_named, compile_python, forget

SHARED = "[templates.patient]\nretry = { attempts = 5 }\n"
PICK = "[nodes.x]\nvalue = 1\n"
TAKES = 'include = ["../../lib/common.toml"]\n[nodes.a]\nflow = "../../lib/pick.toml"\n'


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    """Create `shop`, with a flow in `shop/flows/a` that uses two files from `shop/lib`."""
    for directory in ("flows/a", "lib"):
        (tmp_path / "shop" / directory).mkdir(parents=True)
    (tmp_path / "shop/lib/common.toml").write_text(SHARED)
    (tmp_path / "shop/lib/pick.toml").write_text(PICK)
    (tmp_path / "shop/flows/a/flow.toml").write_text(TAKES)
    return tmp_path / "shop"


def problems(path: Path, *, allow_outside: bool = False) -> list[Diagnostic]:
    try:
        compile_file(path, flows=build_named, allow_outside=allow_outside)
    except InvalidFlow as error:
        return [diagnostic for diagnostic in error.diagnostics if isinstance(diagnostic, Diagnostic)]
    return []


def diagnostic_lines(path: Path) -> list[tuple[str, int]]:
    return [(diagnostic.code, diagnostic.line) for diagnostic in problems(path)]


@pytest.mark.parametrize("mark", [".git", ".hg", ".jj", "pyproject.toml", ".graftignore"])
def test_flows_of_a_project_share_files(shop: Path, mark: str) -> None:
    (shop / mark).touch()  # `.git` is a file in a worktree
    assert problems(shop / "flows/a/flow.toml") == []


def test_boundary_defaults_to_the_flow_directory(shop: Path) -> None:
    diagnostics = problems(shop / "flows/a/flow.toml")
    assert [(diagnostic.code, diagnostic.line, diagnostic.column) for diagnostic in diagnostics] == [
        ("GR404", 1, 12),
        ("GR404", 3, 8),
    ]
    assert diagnostics[0].message == "`../../lib/common.toml` is outside the flow's project"
    assert diagnostics[0].wanted == "a file under the flow's directory"
    assert "--allow-outside" in str(diagnostics[0].suggestion)
    assert problems(shop / "flows/a/flow.toml", allow_outside=True) == []


def test_boundary_is_reported_relative_to_the_flow(shop: Path) -> None:
    (shop / "flows/.git").touch()
    assert problems(shop / "flows/a/flow.toml")[0].wanted == "a file under `..`, which contains `.git`"


def test_packages_of_a_repository_share_files(shop: Path) -> None:
    (shop / ".git").mkdir()
    (shop / "flows/a/pyproject.toml").touch()
    assert problems(shop / "flows/a/flow.toml") == []


def test_sub_flows_use_the_boundary_of_the_root_flow(shop: Path) -> None:
    (shop / "flow.toml").write_text('[nodes.a]\nflow = "flows/a/flow.toml"\n')
    assert problems(shop / "flow.toml") == []


def test_symlinks_are_resolved(shop: Path) -> None:
    (shop / "flows/a/pick.toml").symlink_to(shop / "lib/pick.toml")
    (shop / "flows/a/flow.toml").write_text('[nodes.a]\nflow = "pick.toml"\n')
    assert diagnostic_lines(shop / "flows/a/flow.toml") == [("GR404", 2)]


def test_outside_file_is_rejected_whether_or_not_it_exists(shop: Path) -> None:
    (shop / "flow.toml").write_text('include = ["/etc/none.toml"]\n[nodes.a]\nflow = "/etc/passwd"\n')
    assert diagnostic_lines(shop / "flow.toml") == [("GR404", 1), ("GR404", 3)]


def test_boundary_applies_to_python_flows(shop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    forget("outside", "ship")
    (shop / "lib/outside.py").write_text("raise SystemExit('imported')\n")
    (shop / "flows/a/flow.toml").write_text('[nodes.a]\nflow = "../../lib/outside.py"\n')
    assert diagnostic_lines(shop / "flows/a/flow.toml") == [("GR404", 2)]

    text = "from graft import flow\n\npick = flow('../../lib/pick.toml')\n\n@flow\ndef ship():\n    pick()\n"
    (shop / "flows/a/ship.py").write_text(text)
    monkeypatch.chdir(shop / "flows/a")
    with pytest.raises(InvalidFlow, match="GR404") as caught:
        compile_python("ship.py")
    (diagnostic,) = (diagnostic for diagnostic in caught.value.diagnostics if isinstance(diagnostic, Diagnostic))
    assert (diagnostic.file, diagnostic.line) == ("ship.py", 7)
    (shop / ".git").touch()
    compile_python("ship.py")
