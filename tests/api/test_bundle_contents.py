"""Selection of the files in a bundle."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from graft.api import bundle_contents
from graft.api.bundle_contents import BundleContents, collect_files
from graft.api.bundles import reads_files
from graft.errors import UsageError
from graft.plan import Plan
from graft.use_cases.flows.bundles import describe_skipped
from graft.usercode.import_path import IMPORT_PATH_FILE
from graft_dsl import compile_file, compile_text

PYTHON_FLOW = 'name = "f"\n[nodes.a]\npython = "tasks:load"\n'
FLOW = 'graft = 1\nname = "f"\n[nodes.a]\nrun = "true"\n'
Write = Callable[..., Path]


@pytest.fixture
def write(tmp_path: Path) -> Write:
    def write_file(name: str, text: str = "x") -> Path:
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    return write_file


def plan_of(text: str = FLOW) -> Plan:
    return compile_text(text, filename="flow.toml", base=Path("/")).plan


def names(contents: BundleContents) -> list[str]:
    return [file.path for file in contents.files if not file.is_directory]


def test_the_flow_directory_is_included(write: Write, tmp_path: Path) -> None:
    for name in ("flow.toml", "shop/pricing.py", "data/a b.csv", ".hidden"):
        write(name)
    write("run.sh").chmod(0o755)
    contents = collect_files(tmp_path, plan_of())
    assert names(contents) == [".hidden", "data/a b.csv", "flow.toml", "run.sh", "shop/pricing.py"]
    assert [file.path for file in contents.files if file.is_program] == ["run.sh"]
    assert (contents.subdirectory, contents.secrets, contents.links) == ("", [], [])


def test_clutter_is_skipped(write: Write, tmp_path: Path) -> None:
    for name in (".git/config", ".venv/x.py", "sub/__pycache__/x.pyc", ".graft/store", "node_modules/a/b.js", "a.py"):
        write(name)
    write("state-of-graft/.gitignore", "*\n")
    write("state-of-graft/data.mdb")
    assert names(collect_files(tmp_path, plan_of())) == ["a.py"]


def test_secrets_are_skipped_and_reported(write: Write, tmp_path: Path) -> None:
    for name in (".env", "sub/.env.local", ".env.example", "certs/ada.key", ".aws/credentials", "a.py"):
        write(name)
    write("deploy", "-----BEGIN OPENSSH PRIVATE KEY-----\n")
    contents = collect_files(tmp_path, plan_of())
    assert names(contents) == [".env.example", "a.py"]
    assert contents.secrets == [".aws/", ".env", "certs/ada.key", "deploy", "sub/.env.local"]


def test_graftignore_overrides_the_defaults(write: Write, tmp_path: Path) -> None:
    write(".graftignore", "# large\n*.csv\n!keep.csv\n/only-here\n!.env\n!deploy\n")
    for name in ("a.csv", "keep.csv", "only-here", "sub/only-here", ".env", "other.key"):
        write(name)
    write("deploy", "-----BEGIN PRIVATE KEY-----\n")
    contents = collect_files(tmp_path, plan_of())
    assert names(contents) == [".env", "deploy", "keep.csv", "sub/only-here"]
    assert contents.secrets == ["other.key"]


def test_a_declared_secret_is_never_sent(write: Write, tmp_path: Path) -> None:
    token = write("token.txt")
    flow = FLOW + f'env = {{ T = "${{ secrets.T }}" }}\n[secrets]\nT = {{ file = "{token}" }}\n'
    contents = collect_files(tmp_path, plan_of(flow))
    assert (names(contents), contents.secrets) == ([], ["token.txt"])
    with pytest.raises(UsageError, match=r"the secret T is in the relative path token\.txt"):
        collect_files(tmp_path, plan_of(flow.replace(str(token), "token.txt")))


def test_links_are_followed_only_to_included_files(write: Write, tmp_path: Path) -> None:
    write("elsewhere/passwords")
    write("flow/a.txt", "a")
    write("flow/.env")
    links = {"b.txt": "a.txt", "out": "../elsewhere/passwords", "all": "../elsewhere", "gone": "no", "settings": ".env"}
    for name, target in links.items():
        (tmp_path / "flow" / name).symlink_to(target)
    contents = collect_files(tmp_path / "flow", plan_of())
    assert (names(contents), contents.links) == (["a.txt", "b.txt"], ["all", "gone", "out", "settings"])


def test_a_sub_flow_brings_its_directory(write: Write, tmp_path: Path) -> None:
    main = write("flows/main.toml", 'graft = 1\nname = "main"\n[nodes.a]\nflow = "../common/pick.toml"\n')
    for name in ("common/pick.toml", "flows/below/x", "private/notes", ".git"):
        write(name, FLOW)
    contents = collect_files(main.parent, compile_file(main).plan)
    assert (names(contents), contents.subdirectory) == (
        ["common/pick.toml", "flows/below/x", "flows/main.toml"],
        "flows",
    )


def test_a_home_directory_is_not_sent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(UsageError, match="everything in it would be sent") as raised:
        collect_files(tmp_path, plan_of())
    assert "--no-bundle" in (raised.value.hint or "")


def test_an_oversized_bundle_lists_its_largest_files(
    write: Write, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bundle_contents, "MAX_BYTES", 2000)
    write("data/large.bin", "x" * 1500)
    write("medium", "x" * 600)
    write("flow.toml")
    with pytest.raises(UsageError, match=r"too large to upload: it has 3 files \(2\.1 KiB\)") as raised:
        collect_files(tmp_path, plan_of())
    assert (raised.value.hint or "").startswith(
        "largest files: data/large.bin (1.5 KiB), medium (600 B), flow.toml (1 B)\n"
    )


def test_a_flow_without_tasks_reads_nothing() -> None:
    assert reads_files(plan_of())
    assert not reads_files(plan_of('graft = 1\nname = "f"\n[nodes.a]\nvalue = 1\n[nodes.b]\nsleep = "1s"\n'))


def test_a_parent_graftignore_sets_the_root(write: Write, tmp_path: Path) -> None:
    for name in ("flows/flow.toml", "data/in.csv", "other/x.log"):
        write(name)
    plan = plan_of('graft = 1\nname = "f"\n[nodes.a]\nrun = "cat ../data/in.csv ../data/none"\n')
    contents = collect_files(tmp_path / "flows", plan)
    assert (names(contents), contents.outside) == (["flow.toml"], ["../data/in.csv"])
    write(".graftignore", "*.log\n")
    contents = collect_files(tmp_path / "flows", plan)
    assert (names(contents), contents.subdirectory, contents.outside) == (
        ["data/in.csv", "flows/flow.toml"],
        "flows",
        [],
    )


def test_a_link_to_itself_is_left_out(write: Write, tmp_path: Path) -> None:
    write("a.py")
    (tmp_path / "loop").symlink_to(tmp_path / "loop")
    plan = plan_of(FLOW + 'env = { K = "${ secrets.K }" }\n[secrets]\nK = { file = "/run/key" }\n')
    contents = collect_files(tmp_path, plan)
    assert (names(contents), contents.links) == (["a.py"], ["loop"])


def test_a_file_deleted_during_the_scan(write: Write, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    gone = write("a.tmp")

    def vanish(path: Path) -> bool:
        gone.unlink(missing_ok=True)
        return False

    monkeypatch.setattr(Path, "is_symlink", vanish)
    with pytest.raises(UsageError, match=r"cannot read .*a\.tmp"):
        collect_files(tmp_path, plan_of())


def test_directories_without_files_and_links_to_included_ones_are_recorded(write: Write, tmp_path: Path) -> None:
    write(".graftignore", "*.log\nraw/\n")
    for name in ("sql/a.sql", "logs/today/a.log", "raw/a.csv"):
        write(name)
    for name, target in {"current": "sql", "sql/top": "..", "data": "raw", ".venv": "/"}.items():
        (tmp_path / name).symlink_to(target)
    contents = collect_files(tmp_path, plan_of())
    directories = {file.path: file.link for file in contents.files if file.is_directory}
    assert (directories, contents.links) == ({"current": "sql", "logs/today": "", "sql/top": "."}, ["data"])


def test_directories_do_not_make_a_bundle_too_large(
    write: Write, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bundle_contents, "MAX_FILES", 2)
    for name in ("a.py", "1/.gitignore", "2/.gitignore"):
        write(name)
    contents = collect_files(tmp_path, plan_of())
    assert ([file.path for file in contents.files], contents.directories) == (["a.py"], ["1", "2"])


@pytest.mark.parametrize("installation", ["PYTHONPATH", "path file", "import hook"])
def test_a_source_tree_is_on_the_import_path_or_reported(
    write: Write, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, installation: str
) -> None:
    for name in ("pyproject.toml", "flows/tasks.py", "src/shop.py", ".venv/bin/python"):
        write(name)
    write(".venv/pyvenv.cfg", "version = 3.11.0")
    tree, packages = tmp_path / "src", ".venv/lib/python3.11/site-packages"
    if installation == "PYTHONPATH":
        monkeypatch.setenv("PYTHONPATH", str(tree))
    elif installation == "path file":
        write(f"{packages}/shop.pth", f"import os\n{tree}\n")
    else:
        origin = {"url": tree.as_uri(), "dir_info": {"editable": True}}
        write(f"{packages}/shop-1.dist-info/direct_url.json", json.dumps(origin))
    assert collect_files(tmp_path / "flows", plan_of(PYTHON_FLOW)).code == [str(tree)]
    write(".graftignore", "")
    contents = collect_files(tmp_path / "flows", plan_of(PYTHON_FLOW))
    [import_path] = [contents.paths[file.sha256] for file in contents.files if file.path == IMPORT_PATH_FILE]
    assert (import_path, contents.code) == (b"src", [])
    write(".graftignore", "src/\ntasks.py")
    assert collect_files(tmp_path / "flows", plan_of(PYTHON_FLOW)).code == [str(tmp_path / "flows/tasks.py"), str(tree)]


def test_a_locked_project_outside_the_bundle_is_reported(write: Write, tmp_path: Path) -> None:
    for name in ("pyproject.toml", "flows/flow.toml", "src/shop/__init__.py"):
        write(name)
    write("uv.lock", '[[package]]\nname = "shop"\nsource = { editable = "." }\n')
    [warning] = describe_skipped(collect_files(tmp_path / "flows", plan_of()))
    assert str(tmp_path) in warning
    assert ".graftignore" in warning
    write(".graftignore", "")
    assert describe_skipped(collect_files(tmp_path / "flows", plan_of())) == []
