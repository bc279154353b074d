"""The app under test. Its tasks are the callee: they write down when they are called."""

from __future__ import annotations

import trio

import graft
from tests.promises.virtual_time import EPOCH_MS, now
from tests.rates.oracle import BACKOFF_SECONDS, Job

RATE = "2/s"
CUSTOMER = graft.expression("params.customer")
COMPUTED_RATE = graft.expression(f"'{RATE}' if params.customer else '1/d'")
RETRY = graft.Retry(9, initial=f"{BACKOFF_SECONDS}s", max=f"{BACKOFF_SECONDS}s")

app = graft.App("hooks", release="r1")
jobs: dict[str, Job] = {}  # those of the current seed, by the id of their run


async def call(job: str, failures: int, seconds: float) -> None:
    """Call the endpoint, which fails the first few times."""
    record = jobs[job]
    record.starts.append(now())
    number = len(record.starts)
    await trio.sleep(seconds)
    if number <= failures:
        record.failed_at[number] = now()
        raise ConnectionError("the endpoint is down")


@app.task(concurrency={"key": CUSTOMER, "rate": RATE}, retry=RETRY, event_loop="trio")
async def deliver(customer: str, job: str, failures: int, seconds: float) -> None:
    await call(job, failures, seconds)


@app.task(concurrency={"key": CUSTOMER, "rate": RATE, "when_full": "reject"}, retry=RETRY, event_loop="trio")
async def alert(customer: str, job: str, failures: int, seconds: float) -> None:
    await call(job, failures, seconds)


@app.task(concurrency={"key": CUSTOMER, "rate": COMPUTED_RATE}, retry=RETRY, event_loop="trio")
async def notify(customer: str, job: str, failures: int, seconds: float) -> None:
    await call(job, failures, seconds)


@graft.task(retry=RETRY, event_loop="trio")
async def send(job: str, failures: int, seconds: float) -> None:
    await call(job, failures, seconds)


@graft.task(event_loop="trio")
async def report_start(job: str, unix_time: float) -> None:
    jobs[job].starts[:] = [unix_time - EPOCH_MS / 1000]


@graft.task(event_loop="trio")
async def idle() -> None:
    pass


@app.flow
def dag_step(customer: str, job: str, failures: int, seconds: float):
    send.using(concurrency={"key": CUSTOMER, "rate": RATE})(job, failures, seconds)


@app.flow
async def async_step(customer: str, job: str, failures: int, seconds: float) -> None:
    if customer == "acme":
        await send.using(concurrency={"key": customer, "rate": RATE})(job, failures, seconds)
    elif int(job[-1]) % 2:
        await notify(customer, job, failures, seconds)
    else:
        await relay(customer, job, failures, seconds)


@app.flow
async def relay(customer: str, job: str, failures: int, seconds: float) -> None:
    """Another caller, which shares the key of the task."""
    await notify(customer, job, failures, seconds)


@app.flow(concurrency={"key": CUSTOMER, "rate": RATE})
def dag_run(customer: str, job: str, failures: int, seconds: float):
    idle()


@app.flow(concurrency={"key": CUSTOMER, "rate": COMPUTED_RATE})
async def async_run(customer: str, job: str, failures: int, seconds: float) -> None:
    await report_start(job, graft.now().timestamp())


@app.flow
async def sub_flow(customer: str, job: str, failures: int, seconds: float) -> None:
    await async_run(customer, job, failures, seconds)
