"""A run of 0.9.0 keeps its rules for null, text and redaction. A run that begins after the upgrade does not."""

import json
import subprocess

import pytest

from tests.compatibility.releases import V0_9_0
from tests.support.forking import graft_command

pytestmark = pytest.mark.slow

FLOW = r"""
params.key = { type = "string", secret = true }

[nodes.data]
run = '''echo '{"id": null, "flag": "false", "count": "0"}' '''
output = "json"

[nodes.go]
wait = "signal"
needs = ["data"]

[nodes.decided]
needs = ["go"]
when = "data.out.flag and data.out.count != 0"
value = "c/${ data.out.id }"

[nodes.command]
needs = ["go"]
run = '''printf '%s %s postgres \377' "$ID" "$FLAG"'''
env = { ID = "${ data.out.id }", FLAG = "${ not data.out.flag }" }

[outputs]
all = "${ default(decided.out, '') } ${ command.out }"
"""


def test_a_waiting_run_finishes_as_it_would_have(program_of, tmp_path):
    (tmp_path / "flow.toml").write_text(FLOW)

    def run(program, *arguments):
        return subprocess.run([*program, *arguments], cwd=tmp_path, capture_output=True, text=True, check=False)

    start = ("run", "flow.toml", "--key", "postgres", "--id")
    assert run(program_of(V0_9_0), *start, "old").returncode == 3
    assert run(graft_command(), *start, "new").returncode == 3
    old = run(graft_command(), "signal", "old", "go")
    assert json.loads(old.stdout or "null") == {"all": "c/null null false *** \ufffd"}, old.stderr
    assert run(graft_command(), "signal", "new", "go").returncode == 1
