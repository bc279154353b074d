"""Record all that the tests need of a release: `python -m tests.compatibility.freeze RELEASE [PART...]`.

`nox -s version -- freeze VERSION` runs this, after adding the release's commit to `releases.py`. Every part is recorded
by the release's own code, which comes from the git history. A second recording has other times and random ids, but
passes the same tests.
"""

import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.compatibility import app_runs, async_histories, background_runs, killed_runs, make_fixture
from tests.compatibility.async_histories import python_of
from tests.compatibility.releases import FIXTURES, check_out

HERE = Path(__file__).parent


def record_protocol(release, checkout, program):
    """Describe the release's protocol of apps, in place of that of the release before it."""
    python = [*python_of(program), "-P"]
    code = "from graft.worker.hosts.app_wire import VERSION; print(VERSION)"
    version = int(subprocess.check_output([*python, "-c", code]))
    description = subprocess.check_output([*python, HERE / "worker_protocol.py"])
    for file in (HERE / "protocol").glob("*.txt"):
        file.unlink()
    (HERE / "protocol" / f"{version}.txt").write_bytes(description)


def record_stored_data(release, checkout, program):
    executable = checkout / "released-graft"
    executable.write_text(f'#!/bin/sh\nexec {shlex.join(program)} "$@"\n')
    executable.chmod(0o700)
    make_fixture.main(release, executable)


def record_engine_logs(release, checkout, program):
    shutil.copy(HERE / "record_engine_logs.py", checkout)
    tests = ["tests/engine", "--ignore=tests/engine/test_planted_bugs.py", "-m", "not slow"]
    command = [*python_of(program), "-m", "pytest", "-q", "-p", "record_engine_logs", *tests]
    subprocess.run(command, cwd=checkout, check=True)
    shutil.move(checkout / "engine-logs.xz", FIXTURES / f"{release}-engine-logs.xz")


PARTS = {
    "protocol": record_protocol,
    "stored-data": record_stored_data,
    "killed": lambda release, *_: killed_runs.main(release),
    "engine-logs": record_engine_logs,
    "app": lambda release, *_: app_runs.main(release),
    "background": lambda release, *_: background_runs.main(release),
    "async": lambda release, *_: async_histories.main(release),
}


def main(release, *parts):
    with tempfile.TemporaryDirectory() as directory:
        checkout = Path(directory)
        program = check_out(release, checkout, paths=["."])
        for part in parts or PARTS:
            print(f"Recording: {part}", flush=True)
            PARTS[part](release, checkout, program)


if __name__ == "__main__":
    main(*sys.argv[1:])
