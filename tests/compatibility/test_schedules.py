"""The deployments, schedules and waiting runs of the previous release continue."""

import json
import subprocess
import sys

import pytest

from tests.apps.harness import kill_owner
from tests.compatibility.async_histories import python_of
from tests.support.forking import graft_command
from tests.support.waiting import until_sync

FLOW = """
schedules = [{ cron = "0 3 29 2 *" }]
retention = { age = "365d" }
nodes.go.wait = "signal"
"""

APP = """
import sys, time
from pathlib import Path
import graft

app = graft.App("site", release="v1")
customers = sys.argv[1:]

@app.task(schedules=[{"name": name, "every": "1s", "params": {"customer": name}} for name in customers])
def report(customer: str) -> None:
    Path(f"{customer}-{graft.__version__}").touch()

with app:
    while not Path(f"kept-{graft.__version__}").exists():
        time.sleep(0.05)
"""


@pytest.mark.slow
def test_the_schedules_of_the_previous_release_continue(previous, tmp_path):
    def call(program, *arguments):
        return subprocess.run([*program, *arguments], cwd=tmp_path, capture_output=True, text=True, timeout=300)

    def listed(*arguments):
        return list(map(json.loads, call(graft_command(), *arguments, "--json").stdout.splitlines()))

    (tmp_path / "api").mkdir()
    (tmp_path / "api/flow.toml").write_text(FLOW)
    (tmp_path / "main.py").write_text(APP)
    try:
        assert call(previous, "deploy", "api").returncode == 0
        assert call(python_of(previous), "main.py", "kept", "removed").returncode == 0
        assert call(previous, "run", "flow", "--id", "waiting", "--detach").returncode == 0
        kill_owner(tmp_path / ".graft")

        assert call([sys.executable], "main.py", "kept").returncode == 0
        pauses = {schedule["name"]: schedule["paused"] for schedule in listed("schedule", "ls")}
        assert pauses == {
            "flow": None,
            "report:kept": None,
            "report:removed": "because no connected worker declares it",
        }
        assert call(graft_command(), "deploy", "api").returncode == 0
        assert call(graft_command(), "signal", "waiting", "go").returncode == 0
        until_sync(lambda: listed("runs", "--where", "name == 'flow'")[0]["status"] == "succeeded")
    finally:
        kill_owner(tmp_path / ".graft")
