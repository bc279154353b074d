"""Task options take effect wherever a run is started, or else report that they cannot."""

import subprocess

import pytest

from tests.support.forking import graft_command

FLOW = """
from pathlib import Path

from graft import flow, task


@task(artifacts=["report.txt", "beside.txt", "old.txt"])
def report():
    Path("report.txt").write_text("new")
    Path(__file__).with_name("beside.txt").write_text("new")


@task(executor="process")
async def crunch(): ...


@flow
async def checks():
    await report()
    await crunch()
"""


@pytest.mark.release
def test_artifacts_come_from_the_working_directory_and_an_ignored_executor_is_reported(tmp_path):
    def graft(*arguments):
        done = subprocess.run([*graft_command(), *arguments], cwd=tmp_path, capture_output=True, text=True, check=True)
        return done.stdout + done.stderr

    (tmp_path / "flows").mkdir()
    (tmp_path / "flows/checks.py").write_text(FLOW)
    for leftover in ("flows/report.txt", "old.txt"):
        (tmp_path / leftover).write_text("old")
    summary = graft("run", "flows/checks.py", "--id", "ci")
    graft("artifacts", "ci", "get", "report", "--to", "stored")
    stored = {file.name: file.read_text() for file in (tmp_path / "stored").iterdir()}
    assert stored == {"report.txt": "new", "beside.txt": "new"}
    assert '`executor="process"` has no effect on an `async def`' in summary
