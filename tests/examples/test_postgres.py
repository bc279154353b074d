"""The `postgres` example against real servers, through a crash, a resume and a retry."""

import json
import os
import shutil
import signal
import tempfile
from collections import Counter
from pathlib import Path

import psutil
import pytest

from graft.api.exit_codes import FAILED
from tests.support.postgresql import find_programs
from tests.support.terminals import Program, graft_process
from tests.support.waiting import until_sync

pytestmark = pytest.mark.release

EXAMPLE = Path(__file__).parents[2] / "examples/postgres"
RECORD = '\\! echo "$CHECK" >> calls; until test -e "go-$CHECK"; do sleep 0.05; done\n'


@pytest.fixture
def root():
    """Yield a directory that the servers' user can enter, unlike `tmp_path`."""
    with tempfile.TemporaryDirectory(prefix="graft-example-") as directory:
        os.chmod(directory, 0o755)
        yield Path(directory).resolve()


def test_matrix_survives_a_crash_a_resume_and_a_retry(root):
    project = shutil.copytree(EXAMPLE, root / "project", ignore=shutil.ignore_patterns("out", ".graft"))
    env = {"TMPDIR": str(root), "PATH": os.pathsep.join([str(find_programs(root)), *os.get_exec_path()])}
    schema = (project / "schema.sql").read_text() + RECORD
    (project / "schema.sql").write_text(schema.replace("check (cents >= 0)", ""))
    (project / "calls").touch()
    (project / "go-overdraft").touch()

    def calls():
        return Counter((project / "calls").read_text().split())

    def leftovers():
        # PostgreSQL overwrites its environment, so only the working directory identifies its processes.
        processes = psutil.process_iter(["cwd", "name"])
        names = [process.info["name"] for process in processes if (process.info["cwd"] or "").startswith(str(root))]
        return [*names, *root.glob("graft-services-*")]

    with Program("run", "schema.flow.toml", "--id", "r", cwd=project, env=env) as run:
        until_sync(lambda: calls() == {"overdraft": 2, "transfer": 2})
        assert "postgres" in leftovers()
        assert len(list(root.glob("graft-services-*/*/data"))) == 2
        os.kill(run.pid, signal.SIGKILL)
    until_sync(lambda: not leftovers())

    # The interrupted items have created their table, so they pass only on new servers.
    (project / "go-transfer").touch()
    code, _, err = graft_process("resume", "r", cwd=project, env=env)
    assert code == FAILED, err
    assert "an overdraft was accepted" in err
    assert calls() == {"overdraft": 2, "transfer": 4}
    assert not (project / "out").exists()
    assert not leftovers()

    (project / "schema.sql").write_text(schema)
    assert "has stale steps: schema.sql" in graft_process("retry", "r", cwd=project, env=env)[2]
    code, out, err = graft_process("retry", "r", "--stale", "rerun", cwd=project, env=env)
    assert code == 0, err
    assert json.loads(out) == {"passed": 4}
    assert calls() == {"overdraft": 4, "transfer": 6}
    assert (project / "out/schema.sql").exists()
    assert not leftovers()
