"""No process of a `once` attempt is alive when its check starts."""

import os
import signal

import pytest

from graft.platform import LINUX
from graft.use_cases.repairs import changed_files
from tests.support.freezing import frozen_tree
from tests.support.terminals import Program, graft_process
from tests.support.waiting import until_sync

pytestmark = pytest.mark.skipif(not LINUX, reason="looks into /proc")

FLOW = """
[nodes.pay]
effect = "once"
run = '''
if [ -e pid ]; then echo paid >> ledger; exit; fi
{first_attempt}
'''
check.run = 'if grep -qs "^State:.[^ZX]" "/proc/$(cat pid)/status"; then echo alive >> ledger; fi; exit 1'
check_delay = "0s"
"""
LINGER = "sh -c 'echo $$ > new; mv new pid; exec sleep 100'"


@pytest.mark.parametrize("prefix", ["", "env -i"])
@pytest.mark.slow
def test_resume_kills_an_attempt_that_survived_the_crash(tmp_path, prefix):
    (tmp_path / "flow.toml").write_text(FLOW.format(first_attempt=f"{prefix} {LINGER}"))
    with Program("run", "flow.toml", "--id", "r", cwd=tmp_path) as program:
        until_sync((tmp_path / "pid").exists)
        with frozen_tree(program.pid):
            os.kill(program.pid, signal.SIGKILL)
            code, _, errors = graft_process("resume", "r", cwd=tmp_path)
    assert (code, (tmp_path / "ledger").read_text()) == (0, "paid\n"), errors


@pytest.mark.release
def test_a_process_that_left_the_group_is_killed_before_the_check(tmp_path):
    script = f"setsid {LINGER} >/dev/null 2>&1 &\nuntil [ -e pid ]; do sleep 0.05; done; kill -9 $$"
    (tmp_path / "flow.toml").write_text(FLOW.format(first_attempt=script))
    code, _, errors = graft_process("run", "flow.toml", cwd=tmp_path)
    assert (code, (tmp_path / "ledger").read_text()) == (0, "paid\n"), errors


@pytest.mark.release
def test_a_killed_attempt_does_not_excuse_the_writes_of_another_run(graft, tmp_path, monkeypatch):
    (tmp_path / "flow.toml").write_text("""
        take_turns = false
        params.name.type = "string"
        nodes.write = { run = 'echo $NAME > out.txt', env.NAME = "${ params.name }" }
        nodes.read = { needs = ["write"], run = "test -e begun || { touch begun; sleep 100; }; cat out.txt" }
    """)
    with Program("run", "flow.toml", "--id", "first", "--name", "a", cwd=tmp_path) as program:
        until_sync((tmp_path / "begun").exists)
        program.send(signal.SIGKILL)
    assert graft_process("run", "flow.toml", "--name", "b", cwd=tmp_path)[0] == 0
    monkeypatch.setattr(changed_files, "LAST_ALIVE_MARGIN_MS", 3_600_000)
    result = graft("resume", "first")
    assert result.code == 2, result.err
    assert "out.txt, which write writes, has changed" in result.err
