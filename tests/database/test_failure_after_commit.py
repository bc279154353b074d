"""A step that raises after its transaction has committed is undone."""

import sqlite3
import subprocess
from contextlib import closing

import pytest

from graft.testing import play
from tests.support.forking import graft_command
from tests.support.terminals import environment

FLOW = """
import sqlite3
from contextlib import closing
from pathlib import Path

from graft import flow, task
from graft.database import transact

def book(db, cents):
    db.execute("INSERT INTO ledger VALUES (?)", [cents])
    if Path("declined").exists() and cents > 0:
        raise ValueError("declined")

@task(executor=%r)
def charge(ctx):
    with closing(sqlite3.connect("bank.db")) as db:
        transact(ctx, db, book, 30)
    Path("receipt.template").read_text()

@task
def refund(ctx):
    with closing(sqlite3.connect("bank.db")) as db:
        transact(ctx, db, book, -30)

@flow
async def order():
    await charge().undo(refund)
"""


@pytest.fixture
def run(tmp_path):
    """Return a function that runs a command, and returns its exit code and the ledger."""

    def run_command(*arguments):
        result = subprocess.run([*graft_command(), *arguments], cwd=tmp_path, env=environment(), check=False)
        return result.returncode, [cents for (cents,) in db.execute("SELECT cents FROM ledger")]

    with closing(sqlite3.connect(tmp_path / "bank.db")) as db:
        db.execute("CREATE TABLE ledger (cents)")
        yield run_command


@pytest.mark.parametrize("executor", ["thread", pytest.param("process", marks=pytest.mark.release)])
def test_only_a_committed_transaction_is_undone_and_a_retry_repeats_it(run, tmp_path, executor):
    (tmp_path / "orders.py").write_text(FLOW % executor)
    (tmp_path / "declined").touch()
    assert run("run", "orders.py", "--id", "r") == (1, [])
    (tmp_path / "declined").unlink()
    assert run("retry", "r") == (1, [30, -30])
    (tmp_path / "receipt.template").touch()
    assert run("retry", "r") == (0, [30, -30, 30])


def test_play_undoes_it_too(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "played_orders.py").write_text(FLOW % "thread")
    played = play(tmp_path / "played_orders.py", real=True)
    assert (played.steps["charge"], played.steps.get("charge.undo")) == ("failed", "succeeded")


@pytest.mark.parametrize("executor", ["thread", pytest.param("process", marks=pytest.mark.release)])
def test_a_rerun_from_a_committed_step_must_be_forced(run, tmp_path, capfd, executor):
    (tmp_path / "orders.py").write_text(FLOW % executor)
    (tmp_path / "receipt.template").touch()
    assert run("run", "orders.py", "--id", "r") == (0, [30])
    assert run("retry", "r", "--from", "charge") == (2, [30])
    assert "the database transaction of charge has committed" in capfd.readouterr().err
    assert run("retry", "r", "--from", "charge", "--force") == (0, [30])


@pytest.mark.release
def test_a_rerun_from_a_committed_step_that_was_undone_needs_no_force(run, tmp_path):
    (tmp_path / "orders.py").write_text(FLOW % "thread" + "    raise ValueError\n")
    (tmp_path / "receipt.template").touch()
    assert run("run", "orders.py", "--id", "r") == (1, [30, -30])
    assert run("retry", "r", "--from", "charge") == (1, [30, -30, 30, -30])
