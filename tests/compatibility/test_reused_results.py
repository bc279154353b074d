"""The runs of earlier releases are reused and give no stale result, and their cache entries miss."""

import json
import subprocess

import pytest

from tests.compatibility.releases import V0_5_0
from tests.support.forking import graft_command

FLOW = """
params.mode.type = "string"
outputs.packed = "${ pack.out }"

[nodes.build]
run = 'echo "$MODE $(cat app.src)" > app.bin'
env = { MODE = "${ params.mode }" }
output = "file"
output_path = "app.bin"
cache = "1d"

[nodes.pack]
run = "test ! -e outage; cat app.bin"
env = { RECORD = "${ json(build.out) }" }
"""


@pytest.mark.slow
def test_old_runs_are_checked_by_timestamps(program_of, tmp_path):
    def run(program, *arguments):
        return subprocess.run([*program, *arguments, "-q"], cwd=tmp_path, capture_output=True, text=True).stdout

    released = program_of(V0_5_0)
    (tmp_path / "flow.toml").write_text(FLOW)
    (tmp_path / "app.src").write_text("old")
    assert run(released, "run", "flow.toml", "--mode", "release")
    (tmp_path / "outage").touch()
    assert not run(released, "run", "flow.toml", "--mode", "debug", "--id", "failed")
    (tmp_path / "outage").unlink()

    assert json.loads(run(graft_command(), "run", "flow.toml", "--mode", "release")) == {"packed": "release old"}
    (tmp_path / "app.src").write_text("new")
    assert json.loads(run(graft_command(), "retry", "failed")) == {"packed": "debug new"}


CACHED = """
nodes.directory = { run = "ls data", cache = "1d" }
nodes.pattern = { run = "cat data/* $(echo data)/a > all", cache = "1d", needs = ["directory"] }
nodes.function = { python = "steps:read", cache = "1d" }
nodes.unobserved = { run = "true || gdb", cache = "1d" }
"""


@pytest.mark.slow
def test_entries_of_the_previous_release_miss(previous, tmp_path):
    (tmp_path / "flow.toml").write_text(CACHED)
    (tmp_path / "steps.py").write_text("import pathlib\ndef read(): return pathlib.Path('data/a').read_text()")
    (tmp_path / "data").mkdir()
    (tmp_path / "data/a").touch()
    for program in (previous, graft_command()):
        result = subprocess.run(
            [*program, "run", "flow.toml"], cwd=tmp_path, capture_output=True, text=True, check=True
        )
    assert result.stderr.count("succeeded in") == 5
    assert "taken from" not in result.stderr
