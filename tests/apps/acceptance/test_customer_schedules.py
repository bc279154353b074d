"""A FastAPI service changes the schedules of 200 customers through `kill -9` and a release."""

import socket
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, closing, suppress

import httpx2
import pytest

from tests.apps.harness import Project, kill_owner
from tests.support.terminals import environment
from tests.support.waiting import until_sync

pytestmark = [pytest.mark.release, pytest.mark.unforked]

CUSTOMERS = range(200)
SERVICE = """
import os
from contextlib import asynccontextmanager
from fastapi import FastAPI
import graft

app = graft.App("reports", release=os.environ["RELEASE"])

@app.task
async def report(ctx: graft.Context, customer: int, edition: int, time: str) -> None:
    with open("ledger", "a") as ledger:
        ledger.write(f"{customer} {time} {ctx.run_id}/{ctx.run_started_ms} {edition} {app.release}\\n")

@asynccontextmanager
async def lifespan(_):
    async with app:
        yield

api = FastAPI(lifespan=lifespan)

@api.put("/customers/{customer}")
async def change(customer: int, edition: int) -> None:
    params = {"customer": customer, "edition": edition, "time": graft.expression("schedule.time")}
    every = "10s" if edition == 1 or customer % 2 else "15s"
    await app.aschedule(report, customer, every=every, overlap="queue", params=params)

@api.get("/customers")
async def editions() -> dict:
    return {view.local_name: view.params["edition"] for view in await app.aschedules(report)}
"""


def test_no_time_fires_twice(tmp_path):
    def serve(release):
        command = [sys.executable, "-m", "uvicorn", "service:api", "--fd", str(listener.fileno()), "--no-access-log"]
        server = subprocess.Popen(command, cwd=tmp_path, env=environment(RELEASE=release), pass_fds=[listener.fileno()])
        stack.callback(server.wait)
        stack.callback(server.kill)
        return server

    def change(customers, edition):
        for customer in customers:
            http.put(f"/customers/{customer}", params={"edition": edition}).raise_for_status()

    def ledger():
        return [line.split() for line in project.read("ledger").splitlines() if line.count(" ") == 4]

    def wait_for(edition, release):
        until_sync(lambda: len({row[0] for row in ledger() if row[3:] == [edition, release]}) == len(CUSTOMERS))

    with ExitStack() as stack:
        project = stack.enter_context(closing(Project(tmp_path)))
        project.write("service.py", SERVICE)
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        http = stack.enter_context(
            httpx2.Client(base_url=url, timeout=120, trust_env=False, headers={"Connection": "close"})
        )
        server = serve("v1")
        change(CUSTOMERS, 1)
        wait_for("1", "v1")

        # Both processes die while a burst is being fired, and a request is in flight.
        change(CUSTOMERS[:100], 2)
        rows = len(ledger())
        until_sync(lambda: len(ledger()) > rows)
        with suppress(httpx2.TimeoutException):
            http.put("/customers/100", params={"edition": 2}, timeout=0.002)
        server.kill()
        kill_owner(project.data)
        server = serve("v1")
        editions = http.get("/customers").json()
        assert [editions[str(customer)] for customer in (*range(100), *range(101, 200))] == [2] * 100 + [1] * 99
        change(CUSTOMERS[50:150], 2)

        serve("v2")
        server.terminate()
        server.wait()
        change(CUSTOMERS[100:], 2)
        assert http.get("/customers").json() == {str(customer): 2 for customer in CUSTOMERS}
        wait_for("2", "v2")

    # A task that was killed runs again, but in the same run.
    runs = Counter((customer, time) for customer, time, _ in {tuple(row[:3]) for row in ledger()})
    assert set(runs.values()) == {1}
    print(f"{len(runs)} scheduled times, {len(ledger())} attempts")
