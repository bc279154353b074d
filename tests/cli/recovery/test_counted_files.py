"""Files that look like a step's own, but whose changes must not stop a retry."""

import subprocess
from pathlib import Path

import pytest

from graft.worker.cache import footprint_recorder
from tests.support.forking import graft_command

FLOW = """
    nodes.first.run = '%s'
    nodes.push = { needs = ["first"], run = "test -e ../fixed" }
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "project/books").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    for name in "ab":
        Path(f"books/{name}.txt").write_text(name)


def logged(log, *arguments):
    with open(log, "w") as file:
        return subprocess.run([*graft_command(), *arguments], stdout=file, stderr=file, check=False).returncode


@pytest.mark.parametrize(
    ("command", "padding", "edited", "code"),
    [
        ("grep -rq a .", 0, "", 0),
        ("grep -rq a .", footprint_recorder.MAX_LISTED_FILES, "", 0),
        ("grep -rq a .", footprint_recorder.MAX_LISTED_FILES, "books/a.txt", 2),
        pytest.param("wc -c *.*", 0, "", 0, marks=pytest.mark.release),
        pytest.param("wc -c run.log", 0, "", 2, marks=pytest.mark.release),
    ],
)
def test_the_logs_of_graft_belong_to_no_step_unless_it_names_them(command, padding, edited, code):
    for number in range(padding):
        Path(f"books/{number}").touch()
    Path("flow.toml").write_text(FLOW % command)
    assert logged("run.log", "run", "flow.toml", "--id", "r") == 1
    Path("../fixed").touch()
    if edited:
        Path(edited).write_text("edited")
    assert logged("retry.log", "retry", "r") == code, Path("retry.log").read_text()


def fail(graft, command):
    Path("flow.toml").write_text(FLOW % command)
    assert graft("run", "flow.toml", "--id", "r").code == 1
    Path("../fixed").touch()


@pytest.mark.parametrize("command", ["tar cf ../backup.tar --exclude=.graft .", "du -s .g*"])
def test_the_data_directory_belongs_to_no_step(graft, command):
    fail(graft, command)
    assert (result := graft("retry", "r")).code == 0, result.err


@pytest.mark.parametrize(
    ("command", "counts_content"),
    [
        ("ls books/*.txt", False),
        ("ls -1 books > ../list", False),
        ("ls -l books/*.txt", True),
        ("cat books/*.txt", True),
        ("ls books/*.txt | xargs cat", True),
        ("cat $(ls books/*.txt)", True),
    ],
)
def test_only_a_plain_ls_does_not_depend_on_the_content_of_its_arguments(graft, command, counts_content):
    fail(graft, command)
    Path("books/a.txt").write_text("edited")
    assert (result := graft("retry", "r")).code == (2 if counts_content else 0), result.err


@pytest.mark.parametrize("limit", [1, 100])
@pytest.mark.parametrize(("change", "code"), [("echo x > a.txt", 0), ("touch c.txt", 2), ("rm a.txt", 2)])
def test_ls_depends_on_the_names_of_its_arguments(graft, monkeypatch, limit, change, code):
    monkeypatch.setattr(footprint_recorder, "MAX_LISTED_FILES", limit)
    fail(graft, "ls books/*.txt")
    subprocess.run(["sh", "-c", change], cwd="books", check=True)
    assert (result := graft("retry", "r")).code == code, result.err
