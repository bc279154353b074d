"""How a start is compared with the run that it finds, if only one of them has passed an argument."""

import logging
import sqlite3
from contextlib import closing

import pytest
from attrs import evolve

import graft
from graft.api.starts import Start
from graft.errors import RunConflict
from graft.programs.task_defaults import default_digests
from graft.programs.task_plans import compile_task
from graft.testing import play
from graft.usercode import start_warnings
from graft_dsl.python.app_tasks import as_flow
from tests.apps.attached import open_standalone
from tests.support.waiting import until_sync

databases = []
app = graft.App("omitted", outbox=lambda: sqlite3.connect(databases[-1], timeout=60))
UNSET = object()
OMITTED = {}
DEFAULT = {"full": True}
OTHER = {"full": False}
PAIRS = [(OTHER, OMITTED, False), (OMITTED, OTHER, False), (OMITTED, DEFAULT, True), (DEFAULT, OMITTED, True)]


@app.task
def index(site: str, full: bool = True, since: object = UNSET, **more: int) -> bool:
    return full


@app.flow
async def crawl(site: str, full: bool = True) -> bool:
    return full


@app.flow
async def enqueue_twice(name: str, option: str, first: dict, second: dict) -> bool:
    start = {"index": index, "crawl": crawl}[name].using(delay="1h", **{option: "k"})
    await start.aenqueue("c", **first)
    try:
        return not (await start.aenqueue("c", **second)).created
    except RunConflict:
        return False


@graft.task
def enqueue_site(site: str) -> bool: ...


@app.flow
async def crawl_site() -> bool:
    return await enqueue_site("c")


@pytest.fixture
def warnings(tmp_path, monkeypatch, caplog):
    """Enter the app, and return a function that lists the warnings so far."""
    monkeypatch.setattr(start_warnings, "_warned", set())
    databases.append(tmp_path / "site.db")
    with app.testing():
        yield lambda: [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]


def joins(flow, option, first, second, *, key="k", is_in_flow=False):
    if is_in_flow:
        return enqueue_twice.enqueue(flow.function.__name__, option, first, second).result()
    start = flow.using(delay="1h", **{option: key})
    start.enqueue("c", **first)
    try:
        return not start.enqueue("c", **second).created
    except RunConflict:
        return False


@pytest.mark.parametrize("is_in_flow", [False, True])
@pytest.mark.parametrize("flow", [index, crawl], ids=["task", "flow"])
@pytest.mark.parametrize(("first", "second", "is_same"), PAIRS)
def test_coalesce_counts_an_omitted_argument_as_its_default(warnings, flow, first, second, is_same, is_in_flow):
    assert joins(flow, "coalesce", first, second, is_in_flow=is_in_flow) == is_same
    assert not warnings()


def test_coalesce_does_not_guess_a_default_that_is_not_json(warnings):
    assert not joins(index, "coalesce", {"since": None}, OMITTED, key="a")
    assert not joins(index, "coalesce", OMITTED, {"since": None}, key="b")
    assert not joins(index, "coalesce", {"depth": 1}, OMITTED, key="c")
    assert joins(index, "coalesce", OMITTED, OMITTED, key="d")


def test_the_relay_counts_an_omitted_argument_as_its_default(warnings):
    runs = [index.using(coalesce=str(key), delay="1h").enqueue("c", **pair[0]) for key, pair in enumerate(PAIRS)]
    with closing(app.outbox()) as db:
        with db:
            later = [
                index.using(coalesce=str(key), connection=db).enqueue("c", **pair[1]) for key, pair in enumerate(PAIRS)
            ]
        for run in later[2:]:
            run.status()
        assert [run.id for run in later[2:]] == [run.id for run in runs[2:]]
        refused = "SELECT count(*) FROM graft_outbox WHERE error LIKE '%different params%'"
        until_sync(lambda: db.execute(refused).fetchall() == [(2,)])
    with pytest.raises(TimeoutError, match=r"may have been refused.*`graft inbox`"):
        later[0].result(timeout=0)
    for _ in later[:2]:
        with pytest.raises(RunConflict, match="different params"):
            app.settle()


@pytest.mark.parametrize("is_in_flow", [False, True])
@pytest.mark.parametrize("option", ["id", "alias"])
@pytest.mark.parametrize("flow", [index, crawl], ids=["task", "flow"])
def test_a_name_joins_a_run_with_another_value_for_an_omitted_argument_but_warns(warnings, flow, option, is_in_flow):
    assert joins(flow, option, OTHER, OMITTED, is_in_flow=is_in_flow)
    assert joins(flow, option, OTHER, OMITTED, is_in_flow=is_in_flow)
    (warning,) = warnings()
    assert warning.startswith(__file__)
    assert "omits" in warning


@pytest.mark.parametrize("is_in_flow", [False, True])
@pytest.mark.parametrize("option", ["id", "alias"])
@pytest.mark.parametrize(("first", "second", "is_same"), PAIRS[1:])
def test_a_name_counts_a_passed_default_as_omitted(warnings, option, first, second, is_same, is_in_flow):
    assert joins(index, option, first, second, is_in_flow=is_in_flow) == is_same
    assert not warnings()


def test_the_relay_warns_of_another_value_for_an_omitted_argument(warnings, capfd):
    index.using(id="k", delay="1h").enqueue("c", full=False)
    with closing(app.outbox()) as db, db:
        run = index.using(id="k", connection=db).enqueue("c")
    run.status()
    until_sync(lambda: "from the outbox omits" in capfd.readouterr().err)


@pytest.mark.parametrize(("first", "second", "is_same"), PAIRS)
def test_a_simulation_counts_an_omitted_argument_as_its_default(first, second, is_same):
    def starts(site):
        return joins(index, "coalesce", first, second)

    assert play(crawl_site, real=True, mock={enqueue_site: starts}).result() == is_same


async def test_a_member_does_not_trust_the_defaults_of_another_release(tmp_path):
    plan = compile_task(as_flow(index), tmp_path, str).plan
    start = Start(plan, {"site": "c"}, "app:omitted/1", delay="1h", default_digests=default_digests(as_flow(index)))
    async with open_standalone(tmp_path) as member:
        submit = member.client.submit_start
        omitted = evolve(start, coalesce="k")
        passed = evolve(omitted, params={"site": "c", **DEFAULT})
        assert [(await submit(start)).created for start in (omitted, passed)] == [True, False]
        assert not (await submit(evolve(omitted, base="app:omitted/2"))).created
        with pytest.raises(RunConflict, match="different params"):
            await submit(evolve(passed, base="app:omitted/2"))

        await submit(evolve(start, run_id="r", params={"site": "c", **OTHER}))
        assert (await submit(evolve(start, run_id="r"))).found_other_params
