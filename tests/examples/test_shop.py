"""The FastAPI example: its own tests, and its orders in Uvicorn, with Graft installed as a wheel."""

import shutil
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

import httpx2
import pytest

from tests.apps.harness import release_directory
from tests.examples.helpers import TIMEOUT_SECONDS
from tests.support.postgresql import postgresql  # noqa: F401
from tests.support.terminals import environment
from tests.support.waiting import until_sync

psycopg = pytest.importorskip("psycopg")

EXAMPLE = Path(__file__).parents[2] / "examples/shop"


class Shop:
    """A copy of the example, with an empty database."""

    def __init__(self, python, directory, url):
        self.python = python
        self.directory = directory
        self.variables = {"DATABASE_URL": url, "NO_PROXY": "*"}

    def run(self, *arguments):
        command = [self.python, "-m", *arguments]
        variables = environment(**self.variables)
        done = subprocess.run(command, cwd=self.directory, env=variables, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def query(self, statement):
        with psycopg.connect(self.variables["DATABASE_URL"]) as db:
            cursor = db.execute(statement)
            return cursor.description and cursor.fetchall()

    @contextmanager
    def serve(self, target):
        """Run Uvicorn, yield a client, and then kill the server."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            url = f"http://127.0.0.1:{listener.getsockname()[1]}"
            command = [self.python, "-m", "uvicorn", target, "--no-access-log", "--fd", str(listener.fileno())]
            variables = environment(**self.variables)
            server = subprocess.Popen(command, cwd=self.directory, env=variables, pass_fds=[listener.fileno()])
        with server, httpx2.Client(base_url=url, timeout=TIMEOUT_SECONDS, trust_env=False) as client:
            try:
                yield client
            finally:
                server.kill()


@pytest.fixture
def shop(installed, postgresql, tmp_path):  # noqa: F811
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns(".graft"))
    address = f"host={postgresql} port=5432 user=graft"
    with psycopg.connect(address, dbname="postgres", autocommit=True) as db:
        db.execute(f"CREATE DATABASE {tmp_path.name}")
    yield Shop(installed.python, tmp_path, f"{address} dbname={tmp_path.name}")
    release_directory(tmp_path / ".graft")


def wait_for(client, order, status):
    until_sync(lambda: client.get(f"/orders/{order}").json()["status"] == status, TIMEOUT_SECONDS)


@pytest.mark.slow
def test_its_own_tests_pass(shop):
    shop.variables["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    assert "8 passed" in shop.run("pytest", "--basetemp=.pytest")


@pytest.mark.release
def test_orders_survive_a_kill_and_a_release(shop):
    shop.query((EXAMPLE / "schema.sql").read_text())
    flows = shop.directory / "flows.py"
    patched = flows.read_text().replace('timeout="30s"', 'timeout="1h"')
    flows.write_text(patched.replace('graft.patched("screen-orders")', "False"))

    with shop.serve("provider:api") as provider:
        shop.variables["PAYMENTS_URL"] = str(provider.base_url)
        with shop.serve("web:api") as client:
            assert client.get("/orders/unknown").status_code == 404
            client.put("/orders/waiting", json={"item": "mug", "card": "visa"}).raise_for_status()
            wait_for(client, "waiting", "waiting")
            client.put("/orders/paying", json={"item": "mug", "card": "slow"}).raise_for_status()
            until_sync(lambda: len(provider.get("/ledger").json()) == 2, TIMEOUT_SECONDS)

        flows.write_text(patched)
        assert "screen-orders" in shop.run("graft", "check", "flows:app", "--live")
        with shop.serve("web:api") as client:
            client.put("/orders/declined", json={"item": "mug", "card": "expired"}).raise_for_status()
            client.put("/orders/cancelled", json={"item": "mug", "card": "visa"}).raise_for_status()
            wait_for(client, "cancelled", "waiting")
            client.delete("/orders/cancelled").raise_for_status()
            for order in ("waiting", "paying"):
                client.post(f"/orders/{order}/shipment", json={"tracking": "T1"}).raise_for_status()
                wait_for(client, order, "succeeded")
            wait_for(client, "declined", "failed")
            wait_for(client, "cancelled", "cancelled")
            assert client.get("/orders/paying").json()["receipt"] == "receipt-2"
            assert "check_stock" in shop.run("graft", "schedule", "ls")
        ledger = [(charge["order_id"], charge["is_refunded"]) for charge in provider.get("/ledger").json().values()]

    assert ledger == [("waiting", False), ("paying", False), ("cancelled", True)]
    assert shop.query("SELECT available FROM stock WHERE item = 'mug'") == [(98,)]
    assert shop.query("SELECT order_id FROM sales ORDER BY 1") == [("paying",), ("waiting",)]
    assert "screen" not in shop.run("graft", "show", "waiting")
    assert "screen" in shop.run("graft", "show", "cancelled")


@pytest.mark.release
def test_it_is_simulated_with_its_own_migration_and_lifespan(shop):
    shop.variables["PAYMENTS_URL"] = "http://127.0.0.1:8100"
    output = shop.run("graft", "sim", "flows:app.order", "--real", "--seed=1")
    assert "real code: charge" in output
    assert "was mocked" not in output
