"""Each kind of simulation applies a worker's guards and warnings to an async flow's function."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from graft.sim.in_process import hash_seeds
from graft.testing import simulate
from tests.database.test_transactions import UNCHANGED, only

FLOW = """\
from graft import flow, task
from {library} import connect

async def helper():
    {effect}

@task
def register() -> None: ...

@flow
async def signup() -> None:
    await helper()
    await register()
"""
WRITE_FILE = "with open('note.txt', 'w') as file: file.write('hello')"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(hash_seeds, "HASH_SEEDS", ())
    yield
    sys.modules.pop("signup", None)


def write_flow(effect, library="sqlite3"):
    Path("signup.py").write_text(FLOW.format(effect=effect, library=library))


def run(*args):
    """Use a new process, because the guards that another test has installed would remain."""
    done = subprocess.run([sys.executable, *args], capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


SIM = ("-m", "graft", "sim", "signup.py", "--seeds", "2")
PLAY = "from graft.testing import play; raise SystemExit(play('signup.py').story)"
KINDS = [
    pytest.param(SIM, id="mocked"),
    pytest.param((*SIM, "--real"), id="real", marks=pytest.mark.slow),
    pytest.param((*SIM, "--tier", "full"), id="full", marks=pytest.mark.release),
    pytest.param(("-c", PLAY), id="play", marks=pytest.mark.release),
]


@pytest.mark.release
@only("sqlite3", "psycopg")
@pytest.mark.parametrize("command", KINDS)
def test_a_write_to_a_database_is_refused(bank, command):
    write_flow(f"connect({bank.address!r}).execute('UPDATE accounts SET cents = 1').connection.commit()", bank.driver)
    status, output = run(*command)
    assert (status, bank.balances()) == (1, UNCHANGED), output
    assert f"signup.py:5: an async flow cannot {'modify a database' if bank.is_sqlite else 'use the network'}" in output
    assert "move it into a `@task`" in output or PLAY in command  # a story has no hints


def test_a_write_to_a_temporary_file_is_a_tip():
    write_flow("with __import__('tempfile').NamedTemporaryFile() as file: file.write(b'hello')")
    (tip,) = simulate("signup.py", seeds=2, strict=True).play().advice
    assert (Path(tip.file).name, tip.line, tip.is_warning) == ("signup.py", 5, False)
    assert "should not change a file" in tip.message
    assert "`@task`" in tip.fix


def test_other_warnings_of_a_worker_are_tips():
    write_flow("import asyncio; asyncio.create_task(asyncio.wait([])); await register(); await register()")
    _, output = run(*SIM)
    assert "nothing awaits it" in output


@pytest.mark.release
@pytest.mark.parametrize("command", KINDS[:2])
def test_a_denied_write_to_a_file_calls_for_a_task(command):
    write_flow(WRITE_FILE)
    status, output = run(*command)
    assert status == 1
    assert "move it into a `@task`" in output
    assert not Path("note.txt").exists()


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), pytest.param(("--real",), marks=pytest.mark.release)])
def test_a_sweep_needs_no_optional_module(tmp_path_factory, monkeypatch, options):
    """Graft itself, like Trio and pip, needs `ssl`, `ctypes` and `zlib`."""
    missing = ["_bz2", "_curses", "_dbm", "_gdbm", "_lzma", "_sqlite3", "_tkinter", "_uuid", "_zstd", "readline"]
    site = tmp_path_factory.mktemp("site")
    (site / "sitecustomize.py").write_text(f"import sys; sys.modules.update(dict.fromkeys({missing}))")
    monkeypatch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)
    Path("signup.py").write_text(FLOW.format(library="os", effect="pass").replace("connect", "sep"))
    assert run("-c", "import sqlite3")[0] == 1
    status, output = run(*SIM, *options)
    assert status == 0, output
