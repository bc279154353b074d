"""Schedules that a program creates, through an app, `graft.Client` and the command line."""

import json
from contextlib import closing
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

import graft
from graft.api.deployments import ScheduleQuery
from graft.errors import UnknownFlow, UsageError
from tests.apps.attached import result_of
from tests.apps.harness import Project
from tests.apps.test_mixed_releases import open_shop
from tests.support.waiting import until_sync

LEAP_DAY = "0 0 29 2 *"
CUSTOMER = UUID(int=7)


@dataclass
class Format:
    pages: int


async def report(customer: str) -> str:
    return f"old {customer}"


async def new_report(customer: str) -> str:
    return f"new {customer}"


async def report_by_number(number: int) -> None: ...


def invoice(customer: UUID, day: date, format: Format | None = None, note=None) -> None: ...


def site(release="v1", function=report, **options):
    app = graft.App("site", release=release)
    app.task(
        schedules=[{"name": "house", "cron": LEAP_DAY, "params": {"customer": str(CUSTOMER), "day": "2024-01-01"}}]
    )(invoice)
    if function is not None:
        app.flow(name="report", **options)(function)
    return app


@pytest.mark.parametrize("record", [False, True])
def test_create_replace_list_and_remove_in_a_test(record):
    app = site()
    with app.testing(record=record):
        for _ in range(2):
            app.schedule(
                "report", name="acme", cron="0 6 * * 1", tz=ZoneInfo("Asia/Tokyo"), params={"customer": "${ 1 }"}
            )
        app.schedule("report", 42, every="1s", params={"customer": "other"})
        params = {"customer": CUSTOMER, "day": graft.expression("schedule.date"), "format": Format(2)}
        app.schedule(app.flows["invoice"], CUSTOMER, cron=LEAP_DAY, params=params, paused=True)
        assert [view.local_name for view in app.schedules()] == [str(CUSTOMER), "42", "acme"]
        [view] = app.schedules("invoice")
        assert (view.params["format"], view.next_at) == ({"pages": 2}, None)
        app.schedule("invoice", CUSTOMER, cron=LEAP_DAY, params=view.params, paused=True)
        assert app.schedules("invoice")[0].rule == view.rule

        app.schedule("report", 42, every="2s", params={"customer": "other"})
        other, acme = app.schedules("report")
        assert (other.every_ms, acme.tz, acme.params) == (2000, "Asia/Tokyo", {"customer": "${ 1 }"})
        if not record:
            app.advance("10s")
            assert app.runs() == []
        assert [app.unschedule("report", "acme") for _ in range(2)] == [True, False]


def test_an_async_flow_and_a_dag_take_typed_params_and_a_task_may_schedule():
    app = graft.App("site")

    @app.flow
    async def printed(format: Format, customer: UUID) -> None: ...

    @app.flow
    def planned(day: date, format: Format):
        return graft.shell("true")

    @app.task
    def sign_up(customer: UUID) -> None:
        app.schedule(printed, customer, every="1d", params={"format": Format(2), "customer": customer})

    with app.testing():
        sign_up.enqueue(CUSTOMER).result()
        app.schedule(planned, 1, every=timedelta(days=1), params={"day": date(2024, 1, 1), "format": {"pages": 1}})
        assert [view.params["format"] for view in app.schedules()] == [{"pages": 1}, {"pages": 2}]
        with pytest.raises(UsageError, match="`format`: Expected `int`"):
            app.schedule(printed, 2, every="1d", params={"format": {"pages": "many"}, "customer": CUSTOMER})


def test_a_flow_function_is_told_to_schedule_in_a_task():
    app = site()

    @app.flow
    async def sign_up() -> None:
        await app.aschedule("report", 1, cron=LEAP_DAY, params={"customer": "a"})

    with app.testing(), pytest.raises(graft.RunFailed, match="move the call into a task"):
        sign_up.enqueue().result()


async def test_the_async_forms():
    app = site()
    async with app.testing():
        await app.aschedule("report", 1, cron=LEAP_DAY, params={"customer": "a"}, paused=True)
        await app.aschedule("report", 1, cron=LEAP_DAY, params={"customer": "a"})
        assert [view.paused for view in await app.aschedules()] == [""]
        assert await app.aunschedule("report", 1)


GOOD = {"cron": LEAP_DAY, "params": {"customer": CUSTOMER, "day": date(2024, 1, 1)}}


@pytest.mark.parametrize(
    ("name", "keys", "message"),
    [
        ("house", {}, "is declared by its flow"),
        ("a b", {}, "not a valid name"),
        ("invoice:1", {}, "`local_name`"),
        (True, {}, "not a valid name"),
        (None, {}, "not a valid name"),
        (1, {"cron": None}, "exactly one of"),
        (1, {"every": "1h"}, "exactly one of"),
        (1, {"cron": "61 * * * *"}, "is invalid"),
        (1, {"cron": 5}, "`cron` must be a str"),
        (1, {"tz": "Mars/Base"}, "no such time zone"),
        (1, {"cron": None, "every": 0.2}, "at least 1000 ms"),
        (1, {"cron": None, "every": "soon"}, "`every`"),
        (1, {"cron": None, "every": "1h", "tz": "UTC"}, "`tz` requires `cron`"),
        (1, {"jitter": -1}, "`jitter` must be between"),
        (1, {"overlap": "allow"}, "must be one of"),
        (1, {"timezone": "UTC"}, "no key `timezone`"),
        (1, {"params": {"customer": CUSTOMER}}, "`day` is missing"),
        (1, {"params": GOOD["params"] | {"customer": "nobody"}}, "customer"),
        (1, {"params": GOOD["params"] | {"note": Decimal(1)}}, "would change it"),
        (1, {"params": GOOD["params"] | {"note": object()}}, "cannot be stored as JSON"),
        (1, {"params": GOOD["params"] | {"note": "x" * 9000}}, "more than 8 KiB"),
        (1, {"params": GOOD["params"] | {"day": graft.expression("params.day")}}, "cannot read `params`"),
    ],
)
def test_bad_input_fails_at_the_call(name, keys, message):
    app = site()
    with app.testing(record=True):
        with pytest.raises(UsageError, match=message):
            app.schedule("invoice", name, **GOOD | keys)
        assert app.schedules() == []


def test_only_the_flows_of_the_app_can_be_scheduled():
    app = site()
    with app.testing(record=True):
        for flow in ("other", site().flows["report"], report):
            with pytest.raises(UsageError, match="the app site"):
                app.schedule(flow, 1, cron=LEAP_DAY)
        with pytest.raises(UsageError, match=r"^`report` is not a flow"):
            app.schedule(site().flows["report"], 1, cron=LEAP_DAY)
        with pytest.raises(UsageError, match="takes no options"):
            app.schedule(app.flows["report"].using(tenant="acme"), 1, cron=LEAP_DAY)


async def test_releases_keep_a_schedule_and_the_inbox_reports_those_that_break_it(tmp_path):
    async def problems():
        return " ".join(item.ask for item in await client.inbox() if item.kind == "invalid_schedule")

    async def triggered():
        return await result_of(client, await client.trigger_schedule("report:acme"))

    async with open_shop(tmp_path) as (client, state, work):
        with pytest.raises(UnknownFlow):
            await client.schedule("report", "acme", cron=LEAP_DAY)
        await work(site("v1"))
        await client.schedule("report", "acme", cron=LEAP_DAY, params={"customer": "acme"})
        await client.pause_schedule("report:acme", "audit")
        await client.schedule("report", "acme", cron=LEAP_DAY, params={"customer": "ACME"})
        assert "audit" in state.schedules["report:acme"].paused
        await client.pause_schedule("report:acme", undo=True)
        assert (await triggered(), await problems()) == ("old ACME", "")

        await work(site("v2", None))
        assert "1 schedule (report:acme): there is no flow `report`" in await problems()
        await work(site("v3", report_by_number))
        assert "unknown param `customer`; `number` is missing" in await problems()
        await work(site("v4", new_report, schedules=[{"name": "acme", "every": "1d", "params": {"customer": "x"}}]))
        assert "declares the same name" in await problems()
        await work(site("v5", new_report))
        assert (await triggered(), await problems()) == ("new ACME", "")


async def test_the_client_validates_and_pages(tmp_path, monkeypatch):
    monkeypatch.setattr("graft.client.client.SCHEDULE_PAGE", 2)
    async with open_shop(tmp_path) as (client, _, work):
        await work(site())
        with pytest.raises(UsageError, match="`customer` is missing"):
            await client.schedule("report", 1, cron=LEAP_DAY)
        with pytest.raises(UsageError, match="declares a schedule with that name"):
            await client.schedule("invoice", "house", **GOOD)
        with pytest.raises(UsageError, match="is declared by its flow"):
            await client.unschedule("invoice", "house")
        for name in ("a", "B1", "b2", "c"):
            await client.schedule("report", name, cron=LEAP_DAY, params={"customer": name})
        assert len(await client.schedules()) == 5
        found = await client.schedules("report", ScheduleQuery(search=":b"))
        assert [view.local_name for view in found] == ["B1", "b2"]
        assert [await client.unschedule("report", "a") for _ in range(2)] == [True, False]


SITE = """
import os
import graft

app = graft.App("site")

@app.task
def other() -> None: ...

if os.environ.get("FORM") == "renamed":
    @app.task
    def report(client: str) -> str: ...
elif os.environ.get("FORM") != "dropped":
    @app.task
    def report(customer: str) -> str:
        return customer
"""


@pytest.mark.slow
@pytest.mark.release
def test_the_command_line_lists_backfills_and_checks_them(tmp_path):
    with closing(Project(tmp_path)) as project:
        project.write("main.py", SITE)
        project.python(  # No worker has connected yet.
            """
            from main import app, report
            for name in ("acme", "bolt"):
                app.schedule(report, name, cron="0 0 29 2 *", params={"customer": name})
            """
        )
        project.worker("main:app")
        _, out, _ = project.graft("schedule", "ls", "--json", "--flow", "report", "--search", "BO")
        assert json.loads(out)["params"] == {"customer": "bolt"}
        code, _, err = project.graft("backfill", "report", "--schedule", "acme", "--from", "2024-01-01")
        assert (code, "report:acme@2024-02-29T00:00:00Z  succeeded" in err) == (0, True), err

        project.python("from main import app; app.schedule('other', 1, every='1s')")
        until_sync(lambda: "other:1@" in project.graft("schedule", "show", "other:1")[1])
        assert project.graft("schedule", "rm", "other:1")[0] == 0

        assert project.graft("check", "main:app", "--live")[0] == 0
        for form, reason in (("dropped", "there is no flow `report`"), ("renamed", "`client` is missing")):
            code, out, _ = project.graft("check", "main:app", "--live", FORM=form)
            assert (code, reason in out) == (1, True), out
            assert "2 schedules cannot start this code: report:acme" in out
