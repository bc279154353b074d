"""A simulated flow's function changes nothing real, and cannot keep the simulator busy for ever."""

import asyncio
import logging
import os
import shutil
import signal
import sqlite3
import tempfile
import threading
import time
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from graft import flow, task
from graft.errors import GraftError, UsageError
from graft.testing import play
from graft.worker.failures import YIELD_VARIABLE
from tests.support.waiting import pause_sync


@task
def load() -> None: ...


def play_with(action):
    @flow
    async def ingest():
        await load()
        action()

    return play(ingest)


@pytest.fixture
def opened(tmp_path, monkeypatch):
    """Some real files, and what a module may have opened before any simulation started."""
    monkeypatch.chdir(tmp_path)
    Path("inbox").mkdir()
    Path("inbox/a.csv").write_text("1")
    with closing(sqlite3.Connection("shop.db", isolation_level=None)) as db, open("ledger", "a", buffering=1) as ledger:
        db.executescript("create table stock as select 1000 as n union select 5; create index by_n on stock (n)")
        db.execute("update stock set n = n - 1")  # The statement is now cached.
        yield SimpleNamespace(db=db, cursor=db.cursor(), ledger=ledger)


def files():
    return {path: path.is_file() and path.read_bytes() for path in Path().rglob("*")}


def in_temporary_directory(action):
    with tempfile.TemporaryDirectory() as directory:
        action(Path(directory))


def write_through_link(directory):
    (directory / "link").symlink_to(Path("inbox/a.csv").absolute())
    (directory / "link").write_text("2")


CHANGES = {
    "delete": lambda opened: Path("inbox/a.csv").unlink(),
    "write": lambda opened: Path("inbox/a.csv").write_text("2"),
    "mkdir": lambda opened: os.mkdir("outbox"),
    "rmtree": lambda opened: shutil.rmtree("inbox", ignore_errors=True),
    "move in": lambda opened: in_temporary_directory(lambda directory: os.rename("inbox", directory / "inbox")),
    "link": lambda opened: in_temporary_directory(write_through_link),
    "update": lambda opened: opened.db.execute("update stock set n = n - 1"),
    "cursor": lambda opened: opened.cursor.executemany("insert into stock values (?)", [[1]]),
    "create": lambda opened: opened.db.executescript("create table sales (n)"),
    "alter": lambda opened: opened.db.execute("alter table stock add column name"),
    "drop": lambda opened: opened.db.execute("drop index by_n"),
}


@pytest.mark.parametrize("name", CHANGES)
def test_a_change_is_stopped_before_it_happens(opened, name):
    before = files()
    run = play_with(lambda: CHANGES[name](opened))
    assert files() == before
    with pytest.raises(GraftError, match=r"test_rehearsals.py:\d+: .* in a simulation, a test or a check"):
        run.result()
    opened.db.execute("delete from stock")  # Others may still write.


def use_own_files(directory):
    (directory / "a/b").mkdir(parents=True)
    shutil.copy2("inbox/a.csv", directory / "a/b/draft")
    (directory / "a/b/draft").rename(directory / "final")
    (directory / "link").symlink_to(Path("inbox").absolute())
    with tempfile.TemporaryFile() as file, tempfile.NamedTemporaryFile() as named:
        file.write(b"1")
        named.write(b"1")


def read_database(opened):
    opened.db.execute("create temp table notes as select * from json_each('[1]')")
    opened.db.execute("create table if not exists stock (n)")
    rows = [opened.db.execute("select ?", row).fetchone() for row in opened.db.execute("select n from stock")]
    assert sorted(rows) == [(4,), (999,)]


def log_to_file(opened):
    logger = logging.Logger("flow")
    logger.addHandler(logging.StreamHandler(opened.ledger))
    logger.warning("loaded")
    assert Path("ledger").read_text() == "loaded\n"


@pytest.mark.parametrize(
    "action",
    [
        lambda opened: in_temporary_directory(use_own_files),
        lambda opened: os.makedirs("inbox", exist_ok=True),
        read_database,
        log_to_file,
    ],
)
def test_reading_logging_and_temporary_files_work(opened, action):
    assert play_with(lambda: action(opened)).result() is None


def test_a_pooled_connection_stays_guarded_after_the_function_has_waited(opened):
    @flow
    async def ingest():
        with closing(sqlite3.connect("shop.db", isolation_level=None, check_same_thread=False)) as db:
            await load()
            db.execute("delete from stock")

    before = files()
    assert (play(ingest).status, files()) == ("failed", before)


# The time limit


def spin():
    while True:
        with suppress(Exception):
            pass


@pytest.mark.parametrize("action", [spin, threading.Event().wait])
def test_a_function_that_never_awaits_ends_the_simulation_with_its_stack(monkeypatch, action):
    monkeypatch.setenv(YIELD_VARIABLE, "0.1")
    handler = signal.getsignal(signal.SIGALRM)
    with pytest.raises(UsageError, match=r"(?s)without awaiting a step.*test_rehearsals.py:\d+ in ingest"):
        play_with(action)
    assert (signal.getsignal(signal.SIGALRM), signal.getitimer(signal.ITIMER_REAL)) == (handler, (0, 0))


def test_polling_with_sleep_zero_is_stopped_too(monkeypatch):
    @flow
    async def poll():
        while True:  # noqa: ASYNC110
            await asyncio.sleep(0)

    monkeypatch.setenv(YIELD_VARIABLE, "0.1")
    with pytest.raises(UsageError, match="without awaiting a step"):
        play(poll)


def test_time_without_a_cpu_does_not_count(monkeypatch):
    monkeypatch.setenv(YIELD_VARIABLE, "0.1")
    monkeypatch.setattr("graft.sim.in_process.time_limit.starved_seconds", time.monotonic)
    assert play_with(lambda: pause_sync(0.3)).status == "succeeded"
