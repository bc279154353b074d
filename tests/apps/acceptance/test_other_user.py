"""A worker that shares nothing with the members but a TLS connection."""

import hashlib
import os
import pwd
import random
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

import pytest

import graft
import graft_dsl
from tests.apps.acceptance.harness import eventually, open_engine, read, status_of
from tests.apps.acceptance.releases import write_release

pytestmark = [pytest.mark.release, pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")]

SIZE = 50_000_000
IMPORT_PATH = [Path(graft.__file__).parents[1], Path(graft_dsl.__file__).parents[1], sysconfig.get_path("purelib")]


@pytest.fixture
def nobody():
    """The arguments of `Popen` for an unprivileged user, whose `cwd` it owns."""
    user = pwd.getpwnam("nobody")
    with tempfile.TemporaryDirectory() as home:  # Only its owner can enter `tmp_path`.
        os.chown(home, user.pw_uid, user.pw_gid)
        yield {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": [], "cwd": Path(home)}


@pytest.fixture
def python(nobody):
    """An interpreter that the user can run. The test's own may be in root's home directory."""
    variables = {"PYTHONPATH": os.pathsep.join(map(str, IMPORT_PATH))}
    for candidate in (sys.executable, os.path.realpath(sys.executable)):
        try:
            subprocess.run([candidate, "-c", "import graft.client"], env=variables, check=True, **nobody)
        except OSError, subprocess.CalledProcessError:
            continue
        return candidate
    pytest.skip("the user nobody cannot run this version of Python, or import Graft")


def give_certificates(variables, nobody):
    """Copy the author's files to the user, and return the variables that name the copies."""
    copies = {name: shutil.copy(path, nobody["cwd"]) for name, path in variables.items() if "_TLS_" in name}
    for copy in copies.values():
        os.chown(copy, nobody["user"], nobody["group"])
    return variables | copies


def can_read(user, path):
    return subprocess.run(["test", "-r", path], check=False, **user).returncode == 0


async def test_a_worker_of_another_user_passes_a_large_value(tmp_path, processes, nobody, python):
    home = nobody["cwd"]
    write_release(0, home)
    async with open_engine("cluster", tmp_path) as engine:
        variables = give_certificates(await engine.variables(), nobody)
        variables |= {"HOME": str(home), "TMPDIR": str(home), "PYTHONPATH": os.pathsep.join(map(str, IMPORT_PATH))}

        def start_worker(member):
            command = [python, "-m", "graft", "worker", "shop.flows:app"]
            return processes.start("worker", command, variables | {"GRAFT_SERVER": member.address}, **nobody)

        async def is_waiting():
            view = await read(engine, "get", "large")
            assert view.error is None
            return any(step.status == "waiting" and "confirmed" in step.path for step in view.steps)

        async def has_finished():
            return await status_of(engine, "large") in ("succeeded", "failed")

        first = start_worker(engine.fleet.processes["a"])
        await eventually(lambda: read(engine, "workers"))
        async with engine.fleet.client(role="author") as client:
            await client.start_flow("report", {"size": SIZE}, run_id="large")
            await eventually(is_waiting)

            # The second worker has no copy of the value, and uses another member.
            first.terminate()
            await eventually(lambda: first.poll() is not None)
            second = start_worker(engine.fleet.processes["b"])
            await client.signal("large", "confirmed")
        await eventually(has_finished)

        view = await read(engine, "get", "large")
        summary = {"sha256": hashlib.sha256(random.Random(SIZE).randbytes(SIZE)).hexdigest(), "uid": nobody["user"]}
        assert view.outputs["result"] == [summary | {"pid": first.pid}, summary | {"pid": second.pid}]

        stored = [path for path in (tmp_path / "cluster").rglob("*") if path.is_file()]
        assert any(path.stat().st_size >= SIZE for path in stored if path.name != "data.mdb")
        assert can_read(nobody, variables["GRAFT_TLS_KEY"])
        assert not any(can_read(nobody, path) for path in stored)
