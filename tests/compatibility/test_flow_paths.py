"""An unnamed flow finds its runs of 0.8.0, the last release that did not store its path."""

import subprocess

import pytest

from tests.compatibility.releases import V0_8_0
from tests.support.forking import graft_command

FLOW = """
nodes.image = { run = "echo $$" }
nodes.push = { value = "${ image.out }" }
outputs.image = "${ push.out }"
"""


@pytest.mark.release
@pytest.mark.slow
def test_an_old_run_is_found_by_its_id_and_reused(program_of, tmp_path):
    def run(program, *arguments):
        return subprocess.check_output([*program, "run", "api", *arguments], cwd=tmp_path)

    (tmp_path / "api").mkdir()
    (tmp_path / "api/flow.toml").write_text(FLOW)
    old = run(program_of(V0_8_0), "--id", "old")
    assert run(graft_command(), "--id", "old") == old
    assert run(graft_command(), "--from", "push") == old
