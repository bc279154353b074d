"""A faulty release under FastAPI is ramped, survives a failover, is rolled back and redone. `-s` shows the counts."""

import shutil
import sys
from collections import Counter
from pathlib import Path

import pytest
import trio

from tests.apps.acceptance.harness import Uvicorn, eventually, open_engine, put, read
from tests.support.forking import graft_command
from tests.support.terminals import environment

pytestmark = pytest.mark.release

RUNS = 1000
CLIENTS = 4
REVIEWED_EVERY = 4  # These orders wait, so some have not failed by the rollback, but cannot be replayed.

SERVICE = """
import os
from contextlib import asynccontextmanager

from fastapi import FastAPI

import graft

from . import ledger

RELEASE = os.environ["RELEASE"]
app = graft.App("shop", release=RELEASE, candidate=RELEASE == "v3")


@graft.task
def reserve(run: str) -> None:
    ledger.write("reservation", run=run)


@graft.task(effect="pure")
def discount(run: str, cents: int) -> int:
    ledger.write("fault", run=run)
    return -cents


@graft.task(effect="pure")
def validate(cents: int) -> None:
    if cents < 0:
        raise ValueError("the price is negative")


def is_paid(run: str, cents: int) -> bool:
    return ledger.is_paid(run)


@graft.task(effect="once", check=is_paid, check_delay="0s")
def charge(run: str, cents: int) -> None:
    ledger.pay(run, cents)


@app.flow
async def order(run: str, cents: int, needs_review: bool) -> int:
    await reserve(run)
    if RELEASE == "v3":
        cents = await discount(run, cents)
    if needs_review:
        await graft.signal("reviewed")
    await validate(cents)
    await charge(run, cents)
    return cents


@asynccontextmanager
async def lifespan(api):
    async with app:
        yield


api = FastAPI(lifespan=lifespan)


@api.put("/orders/{id}")
async def place(id: str, params: dict) -> None:
    await graft.astart(order, params, id=id)


@api.put("/orders/{id}/review")
async def review(id: str) -> None:
    await (await graft.aget_run(id, order)).signal("reviewed", id="review")
"""


async def send(port, path, body=None):
    async def is_accepted():
        return await put(port, path, body) == 200

    await eventually(is_accepted)


async def test_a_faulty_release_is_ramped_rolled_back_and_redone(tmp_path, processes, ledger):
    package = tmp_path / "service" / "shop"
    package.mkdir(parents=True)
    (package / "__init__.py").touch()
    (package / "asgi.py").write_text(SERVICE)
    shutil.copy(Path(__file__).parent / "shop" / "ledger.py", package)
    prices = {f"order-{number}": 100 + number for number in range(RUNS)}
    reviewed = list(prices)[::REVIEWED_EVERY]

    async with open_engine("cluster", tmp_path) as engine:
        variables = await engine.variables()

        async def graft(*words, check=True):
            env = environment(**variables)
            with trio.fail_after(600):
                done = await trio.run_process([*graft_command(), *words], env=env, capture_stdout=True, check=check)
            return done.stdout.decode()

        async def serve(release):
            server = Uvicorn(processes, sys.executable, package.parent, variables | {"RELEASE": release})
            await server.wait_ready()
            return server

        async def place(orders):
            for run in orders:
                await send(
                    good.port, f"/orders/{run}", {"run": run, "cents": prices[run], "needs_review": run in reviewed}
                )

        good = await serve("v2")
        faulty = await serve("v3")
        await graft("release", "shop", "v3", "--percent", "10")
        async with trio.open_nursery() as nursery:
            orders = iter(prices)
            for _ in range(CLIENTS):
                nursery.start_soon(place, orders)
            await eventually(lambda: len(ledger.find("reservation")) >= RUNS // 3)
            await engine.kill_leader()
        await eventually(lambda: len({entry["run"] for entry in ledger.find("reservation")}) == RUNS)
        print(await graft("release", "shop"))

        assert "v3, withdrawn" in await graft("release", "shop", "v2")
        await faulty.stop()
        redo = ("retry", "--flow", "order", "--ran-on", "v3", "--redo", "--repeat", "reserve", "--yes")
        await graft(*redo, check=False)
        for run in reviewed:
            await send(good.port, f"/orders/{run}/review")

        async def is_repaired():
            """Redo the runs that have parked since."""
            (app,) = await read(engine, "apps")
            if any(release.parked_runs for release in app.releases):
                await graft(*redo, check=False)
            return not any(release.live_runs for release in app.releases)

        await eventually(is_repaired)
        statuses = Counter(run.status for run in await read(engine, "list"))

    met_fault = {entry["run"] for entry in ledger.find("fault")}
    reservations = Counter(entry["run"] for entry in ledger.find("reservation"))
    print(f"{len(met_fault)} of {RUNS} runs met the fault; {reservations.total()} reservations; {statuses}")
    assert statuses == {"succeeded": RUNS}
    assert 0.06 * RUNS <= len(met_fault) <= 0.13 * RUNS
    assert met_fault.intersection(reviewed)
    assert sorted((entry["run"], entry["cents"]) for entry in ledger.find("payment")) == sorted(prices.items())
