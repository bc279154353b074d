"""The app under test. Its tasks differ in their options, and write what they do in the ledger."""

from __future__ import annotations

from contextvars import ContextVar

import trio

import graft
from tests.promises import virtual_time
from tests.promises.ledger import Execution, WorkerLife

POLL_SECONDS = 2.0
TIMEOUT_SECONDS = 20.0
MAX_SLOW_EXECUTIONS = 2  # of one run, which would otherwise time out until it is parked
RETRY = graft.Retry(3, initial="1s")
MUTEX = {"resources": {"line": {"limit": 1, "shared": True}}, "uses": {"line": 1}}

app = graft.App("mill", release="r1")
current_worker: ContextVar[WorkerLife] = ContextVar("current_worker")


def work(ctx, seconds, ending, *, polls, **traits):
    execution = current_worker.get().begin(ctx.run_id, **traits)
    if len(execution.worker.ledger.executions[ctx.run_id]) > MAX_SLOW_EXECUTIONS:
        seconds = 0
    end = virtual_time.now() + seconds
    while (left := end - virtual_time.now()) > 1e-6:
        virtual_time.sleep(min(left, POLL_SECONDS) if polls else left)
        if polls and ctx.is_stopped:
            execution.end("stopped")
            return "partial"
    return conclude(execution, ending)


async def work_async(ctx, seconds, ending, **traits):
    execution = current_worker.get().begin(ctx.run_id, **traits)
    try:
        await trio.sleep(seconds)
    except trio.Cancelled:
        execution.end("stopped")
        raise
    return conclude(execution, ending)


def conclude(execution: Execution, ending):
    execution.end(ending)
    if ending == "error":
        raise ValueError("declined")
    return object() if ending == "unstorable" else execution.receipt


def find_receipt(ctx):
    return current_worker.get().check(ctx.run_id)


@app.task(retry=RETRY)
def plain(ctx, seconds: float, ending: str, polls: bool):
    return work(ctx, seconds, ending, polls=polls)


@app.task(retry=RETRY, **MUTEX)
def limited(ctx, seconds: float, ending: str, polls: bool):
    return work(ctx, seconds, ending, polls=polls)


@app.task(retry=RETRY, resources={"api": {"rate": "30/m"}}, uses={"api": 1})
def rated(ctx, seconds: float, ending: str, polls: bool):
    return work(ctx, seconds, ending, polls=polls)


@app.task(concurrency={"limit": 1})
def keyed(ctx, seconds: float, ending: str, polls: bool):
    return work(ctx, seconds, ending, polls=polls)


@app.task(queue="mail")
def mailed(ctx, seconds: float, ending: str, polls: bool):
    return work(ctx, seconds, ending, polls=polls)


@app.task(retry=RETRY, timeout=f"{TIMEOUT_SECONDS:g}s", **MUTEX)
def timed(ctx, seconds: float, ending: str, polls: bool):
    return work(ctx, seconds, ending, polls=polls, timeout_seconds=TIMEOUT_SECONDS)


@app.task(effect="once", check=find_receipt, check_delay="4s", timeout=f"{TIMEOUT_SECONDS:g}s")
def checked(ctx, seconds: float, ending: str, polls: bool):
    return work(ctx, seconds, ending, polls=polls, timeout_seconds=TIMEOUT_SECONDS, is_once=True)


@app.task(effect="once", **MUTEX)
def unchecked(ctx, seconds: float, ending: str, polls: bool):
    return work(ctx, seconds, ending, polls=polls, is_once=True)


@app.task(retry=RETRY, event_loop="trio", **MUTEX)
async def limited_async(ctx, seconds: float, ending: str, polls: bool):
    return await work_async(ctx, seconds, ending)


@app.task(effect="once", check=find_receipt, check_delay="4s", event_loop="trio", queue="mail")
async def checked_async(ctx, seconds: float, ending: str, polls: bool):
    return await work_async(ctx, seconds, ending, is_once=True)
