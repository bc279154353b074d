"""The model selection example, with scikit-learn."""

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
from tests.support.matrices import sizes
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

PROBE = """
def probe(name):
    import os, time
    with open({calls!r}, "a") as file:
        print(name, file=file)
    while name == "evaluate" and not os.path.exists({gate!r}):
        time.sleep(0.05)
"""


@pytest.fixture
def calls(tmp_path):
    """Copy the example, make `evaluate` wait for the file `gate`, and return a function that counts task calls."""
    flow = shutil.copytree(Path(__file__).parents[2] / "examples/models", tmp_path / "models") / "models.py"
    log = tmp_path / "calls"
    log.touch()
    source = re.sub(r"@task.*\ndef (\w+).*\n", r'\g<0>    probe("\1")\n', flow.read_text())
    flow.write_text(source + PROBE.format(calls=str(log), gate=str(tmp_path / "gate")))
    return lambda: Counter(log.read_text().split())


def check_outputs(text):
    assert json.loads(text) == {"gamma": 0.001, "accuracy": pytest.approx(0.99, abs=0.01)}


@sizes("jobs", 1, 2)  # each of joblib's processes imports scikit-learn
@pytest.mark.release
def test_selection_survives_a_crash_and_validates_only_new_candidates(installed, tmp_path, calls, jobs):
    flow = tmp_path / "models/models.py"
    flow.write_text(flow.read_text().replace("n_jobs=2", f"n_jobs={jobs}"))
    options = {"cwd": tmp_path, "env": os.environ | {"GRAFT_DATA": str(tmp_path / "data")}}
    command = [installed.graft, "run", "models/models.py"]
    with subprocess.Popen([*command, "--gammas=0.001,0.01", "--id=a"], start_new_session=True, **options) as run:
        try:
            until_sync(lambda: calls()["evaluate"] or run.poll() is not None, TIMEOUT_SECONDS)
        finally:
            os.killpg(run.pid, signal.SIGKILL)
    (tmp_path / "gate").touch()
    check_outputs(subprocess.check_output([installed.graft, "resume", "a"], **options))
    assert calls() == {"split": 1, "validate": 2, "choose": 1, "train": 1, "evaluate": 2}
    check_outputs(subprocess.check_output(command, **options))
    assert calls() == {"split": 1, "validate": 3, "choose": 2, "train": 1, "evaluate": 3}


@pytest.mark.release
def test_selection_on_three_members(installed, tmp_path, calls):
    def graft(*arguments):
        command = ["sh", "-c", '. .graft-dev/env && exec "$0" "$@"', installed.graft, *arguments]
        return subprocess.check_output(command, cwd=tmp_path, text=True, timeout=TIMEOUT_SECONDS)

    (tmp_path / "gate").touch()
    with subprocess.Popen([installed.graft, "dev"], cwd=tmp_path) as cluster:
        try:
            until_sync((tmp_path / ".graft-dev/leader.pid").exists, TIMEOUT_SECONDS)
            check_outputs(graft("run", "models/models.py", "--gammas=0.001,0.01", "--id=a"))
            lost = lost_attempts(graft("events", "a", "--json"))
            until_sync(lambda: 2 <= graft("logs", "a").count("INFO:models:gamma=") <= 2 + lost.total())
            check_outputs(graft("run", "models/models.py", "--gammas=0.001", "--id=b"))
            lost += lost_attempts(graft("events", "b", "--json"))
        finally:
            cluster.terminate()
    expected = Counter(split=1, validate=2, choose=2, train=1, evaluate=2)
    assert calls() >= expected
    assert (calls() - expected).total() <= lost.total()
