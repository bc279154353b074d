"""A schedule stores JSON, so it takes only values that JSON restores, and defaults that may be frozen."""

import json
from dataclasses import dataclass
from datetime import UTC, date, timedelta, timezone
from decimal import Decimal
from typing import Literal
from zoneinfo import ZoneInfo

import pydantic
import pytest

import graft
from graft.api.dynamic_schedules import build_dynamic, schedule_problem
from graft.api.validation import given_params
from graft.cli import main
from graft.errors import InvalidParams, UsageError
from graft.usercode.input_forms import input_form, with_input_forms


@dataclass
class Price:
    amount: int

    def __post_init__(self):
        self.amount *= 100


@dataclass(eq=False)
class Contact:
    mail: str
    weight: float

    def __post_init__(self):
        self.mail = self.mail.lower()


@dataclass
class Customer(Contact):
    pass


class Cat(pydantic.BaseModel):
    kind: Literal["cat"] = "cat"
    lives: int = 9
    toys: list[str] = pydantic.Field(default_factory=list)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Price, Price(2)),
        (dict[str, list[Price]], {"a": [Price(2)]}),
        (Contact, Customer("a", 1)),
        (Decimal | str, Decimal(1)),
        (dict, {"day": date(2030, 1, 1)}),
    ],
)
def test_a_value_that_json_would_change_is_refused(annotation, value):
    with pytest.raises(InvalidParams, match="`given`"):
        input_form("given", value, annotation)


@pytest.mark.parametrize(
    ("annotation", "value", "form"),
    [
        (Price, {"amount": 2}, {"amount": 2}),
        (Contact, Contact("A", 1), {"mail": "a", "weight": 1}),
        (list[str], ("a",), ["a"]),
        (list[Cat], [Cat(), Cat(lives=9)], [{"kind": "cat"}, {"kind": "cat", "lives": 9}]),
    ],
)
def test_input_and_values_that_json_restores_are_accepted(annotation, value, form):
    assert input_form("given", value, annotation) == form


def test_a_caller_without_the_flows_code_checks_an_instance_against_its_own_class():
    with pytest.raises(InvalidParams, match="`price`"):
        build_dynamic("charge", "monthly", {"every": "1d", "params": {"price": Price(2)}})
    with pytest.raises(InvalidParams, match="`price`"):
        with_input_forms({"price": [Price(2)]})


def test_an_unset_field_is_stored_if_a_concurrency_key_reads_it():
    app = graft.App("pets")
    concurrency = {"limit": 1, "key": graft.expression("params.cat.lives")}

    @app.task(concurrency=concurrency, schedules=[{"every": "1d", "params": {"cat": Cat()}}])
    def feed(cat: Cat) -> None: ...

    expected = {"cat": {"kind": "cat", "lives": 9}}
    assert given_params(app._deploy_of("feed").schedules[0], 0) == expected
    with app.testing(record=True):
        app.schedule(feed, "tom", every="1d", params={"cat": Cat()})
        assert app.schedules(feed)[0].params == expected


def test_an_app_starts_although_a_declared_schedule_cannot(capsys):
    app = graft.App("billing")

    @app.task(schedules=[{"cron": "@daily", "tz": ZoneInfo("Asia/Tokyo"), "params": {"price": Price(2)}}])
    def charge(price: Price | None = None) -> None: ...

    deploy = app._deploy_of("charge")
    [schedule] = deploy.schedules
    assert schedule.tz == "Asia/Tokyo"
    assert "JSON would change the param price" in schedule_problem(schedule, deploy.plan, 0)
    assert "warning[GR604]: the param `price`" in capsys.readouterr().err


@pytest.mark.slow
def test_such_a_schedule_is_listed_with_its_problem(app, capsys):
    @app.task(schedules=[{"cron": "0 0 29 2 *", "params": {"price": Price(2)}}])
    def bill(price: Price) -> None: ...

    with app:
        for command in (["schedule", "ls", "--json"], ["inbox"]):
            capsys.readouterr()
            main([*command, "--data", app.location.data])
            assert "JSON would change the param price" in " ".join(capsys.readouterr().out.split())


def test_a_zone_needs_a_name():
    assert build_dynamic("report", 1, {"cron": "@daily", "tz": UTC}).tz == "UTC"
    with pytest.raises(UsageError, match="`ZoneInfo`"):
        build_dynamic("report", 1, {"cron": "@daily", "tz": timezone(timedelta(hours=1))})


FLOWS = """
import random, time, uuid
from datetime import date, datetime, timedelta
from urllib.parse import quote
from graft import flow, shell

STARTED = time.time()

def yesterday():
    return date.today() - timedelta(days=1)

@flow(schedules=[{"every": "1d"}])
async def frozen(a: datetime = datetime.now(), b: date = yesterday(), *, c: float = STARTED, d: str = uuid.uuid4().hex):
    pass

@flow
def inner(day: date = date.today()):
    shell("true")

@flow
def omits():
    inner()

@flow
def constant(seed: int = random.Random(7).randrange(9), path: str = quote("a b"), year: int = time.gmtime(0).tm_year):
    inner(date(2030, 1, 1))
"""


@pytest.mark.slow
def test_a_default_that_reads_the_clock_is_refused_only_where_it_would_be_frozen(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "flows.py").write_text(FLOWS)

    def frozen_by(*command):
        code = main(command)
        lines = capsys.readouterr().err.splitlines()
        names = sorted(line.split("`")[1] for line in lines if line.startswith("error[GR606]"))
        assert bool(code) == bool(names), lines
        return names

    assert frozen_by("deploy", "flows.py:frozen") == frozen_by("schedule", "add", "flows.py:frozen") == list("abcd")
    assert frozen_by("deploy", "flows.py:omits") == ["day"]
    assert frozen_by("deploy", "flows.py:constant", "--dry-run") == []
    assert frozen_by("run", "flows.py:frozen", "--dry-run") == []


def test_an_app_only_warns_of_such_a_default(capsys):
    app = graft.App("reports")

    @app.flow
    async def report(day: date = date.today()) -> None: ...  # noqa: B008, DTZ011

    assert json.loads(app._deploy_of("report").plan.root.params[0].default)
    assert "warning[GR606]: the default of `day`" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("zone", "keys", "warns"),
    [
        ("Asia/Tokyo", {"cron": "0 6 * * *"}, True),
        ("Asia/Tokyo", {"cron": "0 6 * * *", "tz": "UTC"}, False),
        ("Asia/Tokyo", {"cron": "*/5 * * * *"}, False),
        ("Asia/Tokyo", {"every": "1d"}, False),
        ("UTC", {"cron": "@daily"}, False),
        (None, {"cron": "@daily"}, False),
    ],
)
def test_a_django_project_hears_that_a_cron_ignores_its_time_zone(monkeypatch, zone, keys, warns):
    conf = pytest.importorskip("django.conf")
    from graft.django import checks

    settings = conf.LazySettings()
    settings.configure(**({"TIME_ZONE": zone} if zone else {}))
    monkeypatch.setattr(checks, "settings", settings)
    assert any(checks.time_zone_warnings("digest", [keys])) == warns
