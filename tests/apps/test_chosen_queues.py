"""`.using(queue=…)` for an enqueue."""

import sqlite3
from contextlib import asynccontextmanager, closing, nullcontext
from pathlib import Path

import pytest
import trio
from attrs import evolve

import graft
from graft.api import operations
from graft.api.deployed_flows import deployed_start
from graft.api.run_query import RunQuery, comparison
from graft.apps.replay_check import check_app_runs
from graft.client import Client
from graft.errors import UsageError
from graft.storage.owner_socket import short_path
from graft.testing import play
from tests.apps.attached import finished, open_standalone, open_workers, result_of, step_of
from tests.support.waiting import until

databases = []
app = graft.App("site", outbox=lambda: sqlite3.connect(databases[-1], timeout=60))


def find_receipt() -> str:
    return "receipt"


@app.task(queue="mail", retry=graft.Retry(2, initial="1ms"))
def export(ctx, failures: int = 0, queue: str = "") -> str:
    if ctx.attempt <= failures:
        raise OSError("the disk is full")
    return queue


@app.task(effect="once", check=find_receipt, check_delay="1ms")
def charge() -> str:
    raise graft.OutcomeUnknown("no response")


@app.task(effect="once", check={"python": f"{__name__}:find_receipt", "queue": "audit"}, check_delay="1ms")
def pay() -> str:
    raise graft.OutcomeUnknown("no response")


@app.task(concurrency={"limit": 1})
def compact() -> None:
    pass


@app.flow
async def nightly() -> list[str]:
    chosen = await export.using(queue="slow").aenqueue()
    plain = await export.aenqueue()
    return [chosen.id, plain.id]


@pytest.fixture
def tested(tmp_path):
    databases.append(tmp_path / "site.db")
    with app.testing():
        yield
    databases.clear()


@asynccontextmanager
async def open_site(directory, site=app):
    """Yield a client, a function that starts a worker for a queue, and the steps that have run with those queues."""
    ran = []
    async with open_standalone(directory) as member, open_workers(site, directory) as workers:

        async def serve(queue, release="r1"):
            def note(ctx):
                ran.append((ctx.step, queue))
                return nullcontext()

            return await workers.start(member.connect(), release=release, queues=(queue,), around_step=(note,))

        yield member.client, serve, ran


async def enqueue(client, task, params=None, **options):
    return await client.start_run(evolve(await deployed_start(client, task, params or {}), **options))


async def runs_in(client, queue):
    page = await client.find_page(RunQuery(where=comparison("queue", "==", queue)), 1000)
    return {run.run_id for run in page.runs}


async def lengths(client):
    return {queue.name: queue.length for queue in await client.named_queues() if queue.length}


def queues_of(*run_ids):
    """Return the queue by which a filter finds each run of the tested app."""

    async def main():
        with short_path(Path(app.location.data)) as path:
            async with Client(f"unix:{path}") as client:
                return {run: queue for queue in ("default", "mail", "slow") for run in await runs_in(client, queue)}

    found = trio.run(main)
    return [found.get(run_id) for run_id in run_ids]


@pytest.mark.slow
def test_an_enqueue_chooses_its_queue_directly_in_a_flow_and_through_the_outbox(tested):
    runs = [export.using(queue=queue).enqueue(queue="own") for queue in ("slow", "default", None)]
    with closing(sqlite3.connect(databases[-1], timeout=60)) as connection, connection:
        runs.append(export.using(queue="slow", connection=connection).enqueue(queue="own"))
    assert [run.result() for run in runs] == ["own"] * 4
    from_flow = nightly.enqueue().result()
    assert queues_of(*(run.id for run in runs), *from_flow) == ["slow", "default", "mail", "slow", "slow", "mail"]


@pytest.mark.slow
def test_a_run_that_is_found_keeps_its_queue(tested):
    for option in ("id", "alias", "coalesce"):
        first, second = (
            export.using(**{option: option}, delay="1h", queue=name).enqueue() for name in ("slow", "mail")
        )
        assert (second.id, second.created) == (first.id, False)
        assert queues_of(first.id) == ["slow"]


async def test_the_queue_is_reported_and_paused_and_holds_through_retries_and_a_release(tmp_path):
    async with open_site(tmp_path) as (client, serve, ran):
        old = await serve("mail")
        run = await enqueue(client, "export", {"failures": 2}, queue="slow")
        (item,) = await until(client.inbox)
        assert "serves the queue slow; run `graft worker --queue slow`" in item.ask
        assert await lengths(client) == {"slow": 1}
        assert (await runs_in(client, "slow"), await runs_in(client, "mail")) == ({run}, set())
        (verdict,) = await check_app_runs(app._worker_spec(None, is_guarded=True), client)
        assert (verdict.run_id, verdict.error) == (run, None)

        await client.pause_queue("slow")
        await old.leave(60)
        await serve("mail", "r2")
        await serve("slow", "r2")
        await result_of(client, await enqueue(client, "export"))
        assert "its queue is paused: slow" in (await step_of(client, run, "export")).reason
        await client.resume_queue("slow")
        assert (await until(lambda: finished(client, run))).status == "failed"
        await client.submit(operations.Retry(run))
        await until(lambda: finished(client, run))
        assert [queue for _, queue in ran] == ["mail"] + ["slow"] * 4


@pytest.mark.parametrize(("task", "queue_of_check"), [("charge", "slow"), ("pay", "audit")])
async def test_a_check_follows_its_task_unless_it_has_another_queue(tmp_path, task, queue_of_check):
    async with open_site(tmp_path) as (client, serve, ran):
        for queue in ("default", "slow", "audit"):
            await serve(queue)
        assert await result_of(client, await enqueue(client, task, queue="slow")) == "receipt"
        assert [queue for _, queue in ran] == ["slow", queue_of_check]


@pytest.mark.parametrize("queue", ["", "a b", 7, ["slow"]])
def test_an_invalid_queue_is_refused(queue):
    with pytest.raises(UsageError, match="not a valid name for a queue"):
        export.using(queue=queue).enqueue()


def test_the_start_of_a_flow_cannot_choose_a_queue():
    with pytest.raises(TypeError, match="each of its steps has its own"):
        nightly.using(queue="slow").enqueue()


def test_a_simulated_flow_may_choose_a_queue():
    assert play(nightly).status == "succeeded"


def test_a_recording_test_lists_the_queue():
    with app.testing(record=True):
        export.using(queue="slow").enqueue()
        export.enqueue()
        assert [call.queue for call in app.enqueued()] == ["slow", None]


async def test_a_task_that_waits_for_a_key_names_the_paused_queue_of_the_holder(tmp_path):
    async with open_site(tmp_path) as (client, serve, _):
        await serve("slow")
        await client.pause_queue("slow")
        await enqueue(client, "compact", queue="slow")
        run = await enqueue(client, "compact", queue="mail")

        async def key_reason():
            step = await step_of(client, run, "compact")
            return step is not None and "is held by" in step.reason and step.reason

        assert "graft queue resume slow" in await until(key_reason)
