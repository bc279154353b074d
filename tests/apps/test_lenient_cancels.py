"""`cancel(missing_ok=True)`, and `App.cancel`."""

import sqlite3
import uuid
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
import trio

import graft
from graft.client import Client
from graft.errors import RunConflict, UnknownRun
from graft.sdk import handles
from graft.sdk.database_drivers import adapt
from graft.sdk.outbox import table
from graft.storage.owner_socket import short_path
from graft.testing import play
from tests.apps.attached import finished, open_standalone
from tests.apps.harness import release_directory
from tests.support.engines import flow, task
from tests.support.waiting import until

databases = []
app = graft.App("site", outbox=lambda: sqlite3.connect(databases[-1], timeout=60))


@app.task
def export() -> None: ...


@app.flow
async def tidy() -> list[str]:
    done = await export.aenqueue()
    await done.result()
    await done.cancel(missing_ok=True)
    waiting = await export.using(delay="1h").aenqueue()
    await waiting.cancel(missing_ok=True)
    outcomes = []
    for call in (done.cancel(), waiting.result()):
        try:
            await call
        except (RunConflict, graft.RunFailed) as error:
            outcomes.append(type(error).__name__)
    return outcomes


@pytest.fixture
def database(tmp_path):
    databases.append(tmp_path / "site.db")
    with closing(sqlite3.connect(databases[-1], timeout=60)) as connection:
        yield connection
    databases.clear()


def remove(run_id):
    async def main():
        with short_path(Path(app.location.data)) as path:
            async with Client(f"unix:{path}") as client:
                await client.remove([run_id])

    trio.run(main)


@pytest.mark.slow
def test_a_finished_or_removed_run_is_ignored_only_on_request(database):
    with app.testing():
        run = export.enqueue()
        run.result()
        for error in (RunConflict, UnknownRun):
            for cancel in (run.cancel, partial(app.cancel, run.id)):
                cancel(missing_ok=True)
                with pytest.raises(error):
                    cancel()
            if error is RunConflict:
                remove(run.id)

        chosen = uuid.uuid4()
        waiting = export.using(id=chosen, delay="1h").enqueue()
        trio.run(partial(app.acancel, chosen, missing_ok=True))
        assert waiting.status() == "cancelled"
        assert tidy.enqueue().result() == ["RunConflict", "RunCancelled"]
        with pytest.raises(TypeError, match="not None"):
            app.cancel(None, missing_ok=True)


@pytest.mark.slow
def test_a_handle_is_not_taken_for_a_missing_id(database):
    with app.testing():
        run = export.using(delay="1h").enqueue()
        for wrong in (run, run.id.encode(), [run.id], True, 1.0):
            with pytest.raises(TypeError, match=r"pass its `\.id`"):
                app.cancel(wrong, missing_ok=True)
            with pytest.raises(TypeError, match=r"pass its `\.id`"):
                trio.run(partial(app.acancel, wrong, missing_ok=True))
            with pytest.raises(TypeError, match=r"pass its `\.id`"):
                trio.run(partial(Client("unix:unused").cancel, wrong, missing_ok=True))
        app.cancel(7, missing_ok=True)


def test_a_simulated_flow_ignores_a_finished_run():
    assert play(tidy).outputs["result"] == ["RunConflict", "RunCancelled"]


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"coalesce": "all"}])
def test_a_start_in_the_outbox_is_not_missing(tmp_path, database, monkeypatch, options):
    """No worker is running, so nothing relays the row."""
    monkeypatch.setenv("GRAFT_DATA", str(tmp_path / "data"))
    monkeypatch.setattr(handles, "RELAY_SECONDS", 0)
    try:
        app.cancel("unknown", missing_ok=True)
        table.create_table(adapt(database, is_async=False, async_hint=""))
        with database:
            run = export.using(connection=database, delay="1h", **options).enqueue()
        stored_id = run.id
        for cancel in (run.cancel, partial(app.cancel, stored_id)):
            with pytest.raises(UnknownRun, match="has not arrived from the outbox"):
                cancel(missing_ok=True)
        app.relay_outbox(database)
        app.cancel(stored_id, missing_ok=True)
        assert run.status() == "cancelled"
    finally:
        release_directory(tmp_path / "data")


async def test_a_client_still_reports_an_unknown_step_of_an_unfinished_run(tmp_path):
    async with open_standalone(tmp_path) as member:
        client = member.client
        await client.cancel("unknown", missing_ok=True)
        await client.cancel("@unknown", missing_ok=True)
        run = await client.start(flow(task("work")), base=tmp_path, delay="1h")
        with pytest.raises(UnknownRun):
            await client.cancel(run, "wrok", missing_ok=True)
        await client.cancel(run, missing_ok=True)
        assert (await until(lambda: finished(client, run))).status == "cancelled"
        await client.cancel(run, missing_ok=True)
        with pytest.raises(RunConflict):
            await client.cancel(run)
