"""An app for large backlogs, which every Graft from 0.4.0 on can run. Each task appends a line to the file `ledger`."""

import os

import graft

app = graft.App("backlog", release=os.environ.get("RELEASE", "v1"))


@graft.task
def record(n: int, effect: str) -> None:
    with open("ledger", "a") as ledger:
        ledger.write(f"{n} {effect}\n")


@app.flow
async def job(n: int) -> None:
    await record(n, "first")


@app.flow
async def order(n: int) -> None:
    await record(n, "first")
    await record(n, "second")


@app.flow(concurrency={"key": "shared", "limit": 20})
async def keyed(n: int) -> None:
    await record(n, "first")
    await record(n, "second")


@app.flow
async def listener(n: int) -> None:
    await record(n, "first")
    await graft.signal("go", timeout="365d")
    await record(n, "second")


@app.flow
async def parent(n: int) -> None:
    await record(n, "first")
    await graft.arun(listener, {"n": n + 1}, id=f"r{n + 1}")
    await record(n, "second")


@app.flow
async def sleeper(n: int) -> None:
    await record(n, "asleep")
    await graft.sleep("365d")
