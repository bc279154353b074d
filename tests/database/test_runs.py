"""Database steps in real runs, which are killed, retried and undone."""

import json
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest

from tests.database import banks
from tests.support.forking import forked
from tests.support.terminals import Program, environment, graft_process
from tests.support.waiting import until_sync

pytestmark = pytest.mark.release

FLOWS = """
import threading
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import graft
from banks import Bank, amove, move
from graft import Retry, flow, task
from graft.database import atransact, has_committed, transact

BANK = Bank(*Path("bank").read_text().splitlines())
GATE = {}


@dataclass
class Receipt:
    balance: Decimal


def reach(point):
    "Log a point, and return whether the test has asked to stop there."
    with open("points", "a") as log:
        print(point, file=log)
    return Path(f"stop-{point}").exists()


def apply(connection, cents):
    receipt = Receipt(Decimal(move(connection, cents)))
    if reach("before"):
        threading.Event().wait()
    if BANK.is_sqlite and Path("stop-during").exists():
        GATE["reader"] = reader = BANK.connect_directly()  # whose lock holds up the commit
        reader.executescript("BEGIN; SELECT * FROM accounts")
    if "release" in GATE:
        GATE["entered"].set()
        GATE["release"].wait()
    return receipt


def commit(ctx):
    with BANK.connect() as connection:
        return transact(ctx, connection, apply, 30)


@task(retry=Retry(2, initial="1ms"))
def transfer(ctx, fail_first=False):
    receipt = commit(ctx)
    assert type(receipt) is Receipt
    if fail_first and ctx.attempt == 1:
        raise ConnectionError
    if reach("after"):
        threading.Event().wait()
    return receipt


@task
def refund(ctx):
    with BANK.connect() as connection:
        if has_committed(ctx, connection):
            transact(ctx, connection, move, -30)


@task(retry=Retry(2, initial="1ms"))
def overlap(ctx):
    if ctx.attempt == 1:  # it leaves a thread in the transaction, as a timeout does
        GATE.update(entered=threading.Event(), release=threading.Event())
        threading.Thread(target=commit, args=[ctx]).start()
        GATE["entered"].wait()
        raise ConnectionError
    GATE["release"].set()
    return commit(ctx)


@task(retry=Retry(2, initial="1ms"))
async def transfer_async(ctx):
    async with BANK.aconnect() as connection:
        cents = await atransact(ctx, connection, amove, 30)
    if ctx.attempt == 1:
        raise ConnectionError
    return cents


@task
def ship():
    assert not reach("ship")


@flow
async def pay(place: str = "thread") -> str:
    return repr(await transfer(executor=place))


@flow
async def pay_twice() -> str:
    return repr(await transfer(fail_first=True))


@flow
async def pay_overlapping() -> str:
    return repr(await overlap())


@flow
async def pay_async() -> int:
    return await transfer_async()


@flow
async def order() -> None:
    await transfer().undo(refund)
    await ship()


if __name__ == "__main__":
    print(graft.run(pay_twice))
"""

RECEIPT = "Receipt(balance=Decimal('30'))"
HOLD_COMMIT = """
CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER hold AFTER UPDATE ON accounts INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hold()
"""
BLOCKED = "SELECT query FROM pg_stat_activity WHERE wait_event_type = 'Lock' ORDER BY query"


def only(*drivers):
    return pytest.mark.parametrize("bank", drivers, indirect=True)


@pytest.fixture
def project(bank, tmp_path):
    directory = tmp_path / "project"
    directory.mkdir()
    shutil.copy(banks.__file__, directory)
    (directory / "flows.py").write_text(FLOWS)
    (directory / "bank").write_text("\n".join(bank))
    (directory / "points").touch()
    return directory


def points(project: Path):
    return (project / "points").read_text().split()


def finish(project, *arguments):
    code, out, err = graft_process(*arguments, cwd=project)
    assert code == 0, err
    return json.loads(out)["result"]


def kill_when(project, point, condition):
    """Start a transfer, and send SIGKILL once `condition` holds."""
    (project / f"stop-{point}").touch()
    with Program("run", "flows.py:pay", "--id", "t1", cwd=project):
        until_sync(condition)
    (project / f"stop-{point}").unlink()


@pytest.mark.parametrize(
    ("point", "balances", "calls"), [("before", [100, 0], 2), ("after", [70, 30], 1)], ids=["before", "after"]
)
def test_killed_around_the_commit(bank, project, point, balances, calls):
    kill_when(project, point, lambda: point in points(project))
    assert bank.balances() == balances
    assert finish(project, "resume", "t1") == RECEIPT
    assert (bank.balances(), points(project).count("before")) == ([70, 30], calls)


@only("sqlite3", "sqlalchemy-sqlite")
def test_killed_during_a_sqlite_commit(bank, project):
    def is_committing():
        """Return whether the body has run, and COMMIT has since locked out new readers."""
        if not points(project):
            return False
        with closing(sqlite3.connect(bank.address, timeout=0)) as connection, suppress(sqlite3.OperationalError):
            connection.execute("SELECT * FROM accounts").fetchall()
            return False
        return True

    kill_when(project, "during", is_committing)
    assert bank.balances() == [100, 0]
    assert finish(project, "resume", "t1") == RECEIPT
    assert bank.balances() == [70, 30]


@only("psycopg", "sqlalchemy-postgresql")
def test_killed_during_a_postgresql_commit(bank, project):
    """The server completes the dead client's commit only after the next attempt has started."""
    bank.query(HOLD_COMMIT)
    with closing(bank.connect_directly()) as gate:
        gate.execute("SELECT pg_advisory_xact_lock(1)")
        kill_when(project, "during", lambda: bank.query(BLOCKED) == [("COMMIT",)])
        with Program("resume", "t1", cwd=project) as resumed:
            until_sync(lambda: len(bank.query(BLOCKED)) == 2)
            assert bank.balances() == [100, 0]
            gate.rollback()
            assert resumed.end() == 0, resumed.err
    assert json.loads(resumed.out)["result"] == RECEIPT
    assert (bank.balances(), points(project)) == ([70, 30], ["before", "after"])


@only("sqlite3", "psycopg")
def test_overlapping_attempts(bank, project):
    assert finish(project, "run", "flows.py:pay_overlapping") == RECEIPT
    assert (bank.balances(), points(project)) == ([70, 30], ["before"])


@only("sqlite3")
@pytest.mark.parametrize("executor", ["thread", "process"])
def test_run_id_that_is_used_again_is_another_transfer(bank, project, executor):
    for data in ("first", "second"):
        finish(project, "run", "flows.py:pay", "--id", "t1", "--data", data, "--place", executor)
    assert bank.balances() == [40, 60]


@only("sqlite3")
def test_retry_after_an_undo_transfers_again(bank, project):
    (project / "stop-ship").touch()
    for arguments in (["run", "flows.py:order", "--id", "t1"], ["retry", "t1"]):
        assert graft_process(*arguments, cwd=project)[0] == 1
        assert bank.balances() == [100, 0]
    (project / "stop-ship").unlink()
    finish(project, "retry", "t1")
    assert (bank.balances(), points(project).count("before")) == ([70, 30], 3)


@only("psycopg", "sqlalchemy-sqlite")
def test_async_task(bank, project):
    assert finish(project, "run", "flows.py:pay_async") == 30
    assert bank.balances() == [70, 30]


@only("sqlite3")
@pytest.mark.parametrize("arguments", [["flows.py"], ["-c", FLOWS]], ids=["script", "by-value"])
def test_result_keeps_a_class_of_the_main_module(bank, project, arguments):
    process = subprocess.run(
        forked([sys.executable, *arguments]), cwd=project, env=environment(), capture_output=True, text=True
    )
    assert (process.stdout.strip(), bank.balances()) == (RECEIPT, [70, 30]), process.stderr
