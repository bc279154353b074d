"""Transactions on PostgreSQL commit or roll back at random, while callers, relays and the server are killed.

Finished runs are removed as the test proceeds, as by a short retention, so their ids cannot hide a repeated start.
"""

import os
import random
import shutil
import sys
from collections import Counter
from contextlib import closing
from itertools import cycle
from pathlib import Path

import psycopg
import pytest

from graft.api.run_query import RunQuery
from tests.chaos.fleet import open_fleet
from tests.support.forking import start_forked
from tests.support.postgresql import postgresql  # noqa: F401
from tests.support.terminals import environment
from tests.support.waiting import until

pytestmark = pytest.mark.release

TRANSACTIONS = 2000
CALLERS = ("caller-1", "caller-2", "caller-3")
RELAYS = ("relay-1", "relay-2")

# While the test holds the lock, a relay stops between starting its runs and deleting their rows.
SCHEMA = """
CREATE SEQUENCE numbers;
CREATE TABLE orders (n INTEGER PRIMARY KEY);
CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
CREATE TRIGGER hold BEFORE DELETE ON graft_outbox EXECUTE FUNCTION hold();
"""
HELD_RELAY = "SELECT application_name FROM pg_stat_activity WHERE wait_event = 'advisory' AND query LIKE 'DELETE%'"


class Processes:
    """The callers and the workers, by name."""

    def __init__(self, directory, **variables):
        shutil.copy(Path(__file__).with_name("outbox_app.py"), directory)
        self.running = {}
        self._directory = directory
        self._variables = variables

    def restart(self, name):
        self._kill(name)
        arguments = ["-m", "graft", "worker", "outbox_app:app"]
        if name in CALLERS:
            arguments = ["-c", f"import outbox_app; outbox_app.call({TRANSACTIONS})"]
        variables = environment(PGAPPNAME=name, PYTHONPATH=os.pathsep.join(sys.path), **self._variables)
        self.running[name] = start_forked([sys.executable, *arguments], cwd=self._directory, env=variables)

    def are_calling(self):
        codes = {self.running[name].poll() for name in CALLERS}
        assert codes <= {None, 0}
        return None in codes

    def _kill(self, name):
        if process := self.running.pop(name, None):
            process.kill()
            process.wait()

    def close(self):
        for name in list(self.running):
            self._kill(name)


async def collect(client, shipped):
    """Count the successful runs by their order, remove them, and return whether no other run exists."""
    runs = [run async for run in client.find(RunQuery())]
    finished = [run.run_id for run in runs if run.status == "succeeded"][:500]
    for run_id in finished:
        shipped[(await client.get(run_id)).params["n"]] += 1
    if finished:
        await client.remove(finished)
    return len(finished) == len(runs)


async def test_each_committed_transaction_has_exactly_one_run(tmp_path, postgresql):  # noqa: F811
    dsn = f"host={postgresql} port=5432 user=graft dbname=postgres options=-csearch_path=crashes"
    rng = random.Random(1)
    shipped = Counter()
    kills = Counter()
    async with open_fleet(tmp_path, "a", plaintext=True) as fleet, fleet.client() as client:
        processes = Processes(tmp_path, ORDERS_DSN=dsn, GRAFT_SERVER=fleet.processes["a"].address)
        with closing(processes), psycopg.connect(dsn, autocommit=True) as db:

            def column(query):
                return [value for (value,) in db.execute(query)]

            def used_numbers():
                return column("SELECT last_value FROM numbers")[0]

            db.execute("CREATE SCHEMA crashes")
            for name in RELAYS:
                processes.restart(name)
            await until(lambda: column("SELECT to_regclass('graft_outbox')")[0])
            db.execute(SCHEMA)
            for name in CALLERS:
                processes.restart(name)

            for victim in cycle(["caller", "held relay", "caller", "server", "caller", "relay"]):
                next_kill = used_numbers() + rng.randrange(20, 80)
                await until(lambda n=next_kill: used_numbers() >= n or not processes.are_calling())
                if used_numbers() > TRANSACTIONS:
                    break
                if victim == "server":
                    fleet.kill("a")
                    fleet.start("a")
                elif victim == "held relay":
                    db.execute("SELECT pg_advisory_lock(1)")
                    await until(lambda: column(HELD_RELAY) or not processes.are_calling())
                    await fleet.all_live("a")
                    await collect(client, shipped)
                    for name in column(HELD_RELAY):
                        processes.restart(name)
                        kills[victim] += 1
                    db.execute("SELECT pg_advisory_unlock(1)")
                    continue
                else:
                    processes.restart(rng.choice(CALLERS if victim == "caller" else RELAYS))
                kills[victim] += 1

            await until(lambda: not processes.are_calling())
            await until(lambda: not column("SELECT id FROM graft_outbox"))
            await fleet.all_live("a")
            await until(lambda: collect(client, shipped))
            committed = column("SELECT n FROM orders")

    print(f"{TRANSACTIONS} transactions, {len(committed)} committed, {shipped.total()} runs; killed: {dict(kills)}")
    assert shipped == Counter(committed)
    assert 0 < len(committed) < TRANSACTIONS
    assert len(kills) == 4
