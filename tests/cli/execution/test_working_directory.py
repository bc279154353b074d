"""A run keeps its working directory, and Graft warns if its steps would use different ones."""

import json
from pathlib import Path

import pytest

PARTS = """
    from pathlib import Path
    from graft import flow, signal, task

    @task
    def download() -> None:
        Path("part.csv").touch()

    @task
    def count_parts() -> int:
        return len(list(Path().glob("*.csv")))

    @flow
    def load():
        return count_parts().after(signal("go").after(download()))
"""


@pytest.mark.slow
def test_a_run_keeps_its_directory_when_another_command_continues_it(graft, write, monkeypatch):
    write("part_flow.py", PARTS)
    assert graft("run", "part_flow.py", "--id", "moved").code == 3
    monkeypatch.chdir(write("other/empty", "").parent)
    result = graft("signal", "moved", "go", "--data", "../.graft")
    assert json.loads(result.out) == {"result": 1}, result.err


def test_a_run_whose_directory_is_gone_continues_with_a_warning(graft, write, monkeypatch, tmp_path):
    write("part_flow.py", PARTS.replace('Path("part.csv").touch()', "pass"))
    Path("first").mkdir()
    monkeypatch.chdir("first")
    assert graft("run", str(tmp_path / "part_flow.py"), "--id", "moved", "--data", "../.graft").code == 3
    monkeypatch.chdir(tmp_path)
    Path("first").rmdir()
    result = graft("signal", "moved", "go")
    assert result.code == 0
    assert f"its working directory {tmp_path}/first is gone" in result.err


TASK = "nodes.task.python = 'os:getcwd'\n"


@pytest.mark.parametrize(
    ("nodes", "users"),
    [
        (TASK + "nodes.read.run = 'true'", "commands"),
        (TASK + "nodes.task.cache = { key = ['code', 'file:flow.toml'], ttl = '1h' }", "`file:` cache keys"),
        (TASK + "nodes.read = { run = 'true', cwd = '.' }", None),
        (TASK, None),
        ("nodes.read.run = 'true'", None),
    ],
)
def test_different_directories_are_reported_before_the_run_starts(graft, write, monkeypatch, tmp_path, nodes, users):
    write("flows/flow.toml", f"graft = 1\nname = 'f'\n{nodes}")
    warning = " ".join(graft("run", "flows/flow.toml", "--dry-run").err.split())
    if users is None:
        assert not warning
        return
    assert f"Python steps run in {tmp_path}, but {users} use the flow's directory, {tmp_path}/flows" in warning
    assert "`cd flows && graft run flow.toml`" in warning
    monkeypatch.chdir("flows")
    assert not graft("run", "flow.toml", "--dry-run").err


PUBLISH = """
    from pathlib import Path
    from graft import flow, shell, task

    @task
    def write_report() -> None:
        Path("%s").write_text("today")

    @flow
    def publish():
        shell("cp report.txt ../published", name="upload").after(write_report())
"""


def test_a_command_parks_before_it_uses_the_namesake_of_a_python_steps_file(graft, write):
    write("flows/publishing.py", PUBLISH % "report.txt")
    write("flows/report.txt", "yesterday")
    result = graft("run", "flows/publishing.py", "--id", "r")
    assert result.code == 3
    assert f"a Python step wrote {Path('report.txt').absolute()}" in result.err
    assert graft("retry", "r").code == 3
    assert not Path("published").exists()

    write("flows/report.txt", "today")
    assert graft("retry", "r").code == 0
    assert Path("published").read_text() == "today"


@pytest.mark.parametrize(("written", "own"), [("other.txt", "yesterday"), ("report.txt", "today")])
def test_a_namesake_that_the_run_has_not_written_or_that_is_equal_stops_no_command(graft, write, written, own):
    write("flows/publishing.py", PUBLISH % written)
    write("flows/report.txt", own)
    write("report.txt", "unrelated")
    assert graft("run", "flows/publishing.py").code == 0
