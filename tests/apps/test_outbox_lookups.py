"""Finding a run by its id or alias while its start is still a row of the outbox."""

import sqlite3
from contextlib import closing
from functools import partial

import pytest
import trio

import graft
from graft.database import create_outbox
from graft.errors import RunConflict, UnknownRun
from graft.sdk import handles
from tests.apps.harness import release_directory

pytestmark = pytest.mark.slow

databases = []
app = graft.App("lookups", outbox=lambda: sqlite3.connect(databases[-1], timeout=60))


@app.flow
async def order(item: str = "default") -> str:
    return f"{item} {await graft.signal('paid', returns=int)}"


@app.task
def other() -> None: ...


@app.task
def tag(fields: dict) -> None: ...


@pytest.fixture
def database(tmp_path):
    databases.append(tmp_path / "site.db")
    with closing(sqlite3.connect(databases[-1], timeout=60)) as connection:
        create_outbox(connection)
        yield connection
    databases.clear()


@pytest.fixture
def without_worker(tmp_path, monkeypatch):
    """Leave the app unentered, as in a web process. Nothing relays its rows."""
    monkeypatch.setenv("GRAFT_DATA", str(tmp_path / "data"))
    monkeypatch.setattr(handles, "RELAY_SECONDS", 0)
    other.enqueue()
    yield
    release_directory(tmp_path / "data")


def enqueue(database, item="tea", **options):
    with database:
        return order.using(connection=database, **options).enqueue(item).id


def test_each_lookup_finds_a_start_in_the_outbox(database):
    lookups = [
        graft.get_run,
        partial(graft.get_run, flow=order),
        partial(graft.get_run, flow="order"),
        lambda id: graft.get_run(trio.run(graft.aget_run, id).id),
    ]
    with app.testing():
        for number, look_up in enumerate(lookups):
            for options in ({}, {"id": f"order-{number}"}, {"alias": f"latest-{number}"}):
                run = look_up(enqueue(database, **options))
                run.signal("paid", 799)
                assert (run.result(), run.created) == ("tea 799", False)
        with pytest.raises(RunConflict, match="belongs to the flow order"):
            graft.get_run(enqueue(database), other)


def test_an_alias_names_the_start_in_the_outbox_and_never_the_previous_run(database):
    with app.testing():
        for item, flow in (("tea", None), ("rice", order), ("salt", "order")):
            enqueue(database, item, alias="latest")
            run = graft.get_run(alias="latest", flow=flow)
            run.signal("paid", 1)
            assert run.result() == f"{item} 1"
        enqueue(database, alias="latest")
        assert graft.signal_with_start(order, "paid", 2, alias="latest").result() == "tea 2"


@pytest.mark.release
def test_only_an_alias_in_the_outbox_is_waited_for(database, without_worker):
    previous = order.using(alias="a_1").enqueue()
    enqueue(database, alias="a-1")
    with database:
        tag.using(connection=database).enqueue({"alias": "a_1"})
    assert graft.get_run(alias="a_1").id == previous.id
    enqueue(database, alias="a_1")
    with pytest.raises(UnknownRun, match="has not arrived from the outbox"):
        graft.get_run(alias="a_1")


def test_a_refused_start_does_not_hide_the_unfinished_run_that_has_its_alias(database, without_worker):
    holder = order.using(alias="latest", delay="1h").enqueue("rice")
    enqueue(database, alias="latest")
    assert app.relay_outbox(database) == 0
    database.commit()
    run = graft.get_run(alias="latest")
    assert run.id == holder.id
    run.cancel()
    with pytest.raises(UnknownRun, match=r"(?s)has not arrived from the outbox.*different params"):
        graft.get_run(alias="latest", flow=order)  # Other test modules have apps with outboxes too.


def test_an_unreadable_outbox_hides_only_a_finished_run_of_an_alias(database, without_worker, tmp_path):
    order.using(alias="unfinished").enqueue()
    order.using(alias="finished", delay="1h").enqueue().cancel()
    databases.append(tmp_path / "missing" / "site.db")
    assert graft.get_run(alias="unfinished")
    with pytest.raises(UnknownRun, match="unable to open"):
        graft.get_run(alias="finished", flow=order)


def test_a_message_with_a_start_goes_to_the_run_in_the_outbox(database):
    with app.testing():
        run = graft.signal_with_start(order, "paid", 799, id=enqueue(database, id="first"))
        assert (run.result(), run.created) == ("tea 799", False)
        assert graft.signal_with_start(order, "paid", 1, id="second").result() == "default 1"


@pytest.mark.parametrize("flow", [None, order])
def test_only_an_id_in_the_outbox_is_waited_for(database, without_worker, flow):
    run_id = enqueue(database)
    with pytest.raises(UnknownRun, match="has not arrived from the outbox"):
        graft.get_run(run_id, flow)
    with pytest.raises(UnknownRun, match="there is no run"):
        graft.get_run("nowhere", flow)
    with pytest.raises(UnknownRun, match="there is no run"):
        graft.get_run(run_id, flow, namespace="other")


def test_a_row_that_is_relayed_during_the_lookup_is_found(database, without_worker, monkeypatch):
    def relay_and_connect():
        with closing(sqlite3.connect(databases[-1], timeout=60)) as connection:
            app.relay_outbox(connection)
        return sqlite3.connect(databases[-1], timeout=60)

    run_id = enqueue(database)
    monkeypatch.setattr(app, "outbox", relay_and_connect)
    assert graft.get_run(run_id, order).id == run_id


def test_an_unreadable_outbox_is_named_and_the_error_keeps_its_type(database, without_worker, tmp_path):
    databases.append(tmp_path / "missing" / "site.db")
    with pytest.raises(UnknownRun, match=r"outbox of the app lookups.*unable to open"):
        graft.get_run("nowhere", order)
