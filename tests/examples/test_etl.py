"""The ETL example, with pandas and DuckDB."""

import json
import os
import re
import shutil
import signal
import subprocess
from collections import Counter
from pathlib import Path

import pytest

from tests.examples.helpers import TIMEOUT_SECONDS, lost_attempts
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

OUTPUTS = {"orders": 6, "best": {"month": "2026-01", "cents": 9639}, "revenue": "<pandas.DataFrame: 4 rows, 3 columns>"}
PROBE = """
def probe(name):
    import time
    with open({calls!r}, "a") as file:
        print(name, file=file)
    while name == "aggregate" and not Path({gate!r}).exists():
        time.sleep(0.05)
"""


class Project:
    """A copy of the example in which each task records its calls, and `aggregate` waits for a file."""

    def __init__(self, directory):
        self.directory = shutil.copytree(Path(__file__).parents[2] / "examples/etl", directory / "etl")
        self.log, self.gate, flow = directory / "calls", directory / "gate", self.directory / "etl.py"
        source = re.sub(r"@task\ndef (\w+).*\n", r'\g<0>    probe("\1")\n', flow.read_text())
        flow.write_text(source + PROBE.format(calls=str(self.log), gate=str(self.gate)))
        self.log.touch()
        with (self.directory / "tokyo.csv").open("a") as file:  # duplicates, so that the frame becomes a blob
            file.write("1,2026-01-11T13:30:00+09:00,1250\n" * 2000)

    def calls(self):
        return Counter(self.log.read_text().split())

    def wait_for_aggregate(self, process):
        until_sync(lambda: self.calls()["aggregate"] or process.poll() is not None, TIMEOUT_SECONDS)

    def check(self, output, repeats=0):
        """Check the outputs, and that besides `aggregate`, at most `repeats` calls were repeated."""
        assert json.loads(output) == OUTPUTS
        calls, expected = self.calls(), Counter(extract=2, clean=1, aggregate=1, load=1, best_month=1)
        assert calls >= expected
        calls["aggregate"] = 1
        assert (calls - expected).total() <= repeats


@pytest.mark.release
def test_etl_survives_a_crash(installed, tmp_path):
    project = Project(tmp_path)
    options = {"cwd": project.directory, "env": os.environ | {"GRAFT_DATA": str(tmp_path / "data")}}
    with subprocess.Popen([installed.graft, "run", "etl.py", "--id", "a"], start_new_session=True, **options) as run:
        try:
            project.wait_for_aggregate(run)
        finally:
            os.killpg(run.pid, signal.SIGKILL)
    project.gate.touch()
    project.check(subprocess.check_output([installed.graft, "resume", "a"], **options))
    assert b"revenue.parquet" in subprocess.check_output([installed.graft, "artifacts", "a"], **options)


@pytest.mark.release
def test_etl_survives_the_loss_of_the_leader_of_three_members(installed, tmp_path):
    project, leader = Project(tmp_path), tmp_path / ".graft-dev/leader.pid"
    graft = ["sh", "-c", '. .graft-dev/env && exec "$0" "$@"', installed.graft]
    with subprocess.Popen([installed.graft, "dev"], cwd=tmp_path) as cluster:
        try:
            until_sync(leader.exists, TIMEOUT_SECONDS)
            with subprocess.Popen([*graft, "run", "etl/etl.py", "--id=a"], cwd=tmp_path, stdout=subprocess.PIPE) as run:
                try:
                    project.wait_for_aggregate(run)
                    os.kill(int(leader.read_text()), signal.SIGKILL)
                    project.gate.touch()
                    output = run.communicate(timeout=TIMEOUT_SECONDS)[0]
                finally:
                    run.kill()
            lost = lost_attempts(subprocess.check_output([*graft, "events", "a", "--json"], cwd=tmp_path))
            project.check(output, repeats=lost.total() - lost["aggregate"])
        finally:
            cluster.terminate()
