"""The runs and cache entries of 0.5.0, which have no footprints, give no stale result."""

import json
import subprocess

import pytest

from tests.support.forking import graft_command

FLOW = """
params.mode.type = "string"
outputs.packed = "${ pack.out }"

[nodes.build]
run = 'echo "$MODE $(cat app.src)" > app.bin; echo run >> calls'
env = { MODE = "${ params.mode }" }
output = "file"
output_path = "app.bin"
cache = "1d"

[nodes.pack]
run = "test ! -e outage; cat app.bin"
env = { RECORD = "${ json(build.out) }" }
"""


@pytest.mark.slow
def test_old_entries_are_restored_and_old_runs_are_checked_by_timestamps(sixth, tmp_path):
    def run(program, *arguments):
        return subprocess.run([*program, *arguments, "-q"], cwd=tmp_path, capture_output=True, text=True).stdout

    (tmp_path / "flow.toml").write_text(FLOW)
    (tmp_path / "app.src").write_text("old")
    assert run(sixth, "run", "flow.toml", "--mode", "release")
    (tmp_path / "outage").touch()
    assert not run(sixth, "run", "flow.toml", "--mode", "debug", "--id", "failed")
    (tmp_path / "outage").unlink()

    assert json.loads(run(graft_command(), "run", "flow.toml", "--mode", "release")) == {"packed": "release old"}
    assert (tmp_path / "calls").read_text() == "run\nrun\n"
    (tmp_path / "app.src").write_text("new")
    assert json.loads(run(graft_command(), "retry", "failed")) == {"packed": "debug new"}
