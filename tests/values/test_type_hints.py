"""An annotated parameter receives an equal value of the same type. An unannotated one receives the JSON form."""

import abc
import dataclasses
import enum
import json
import re
import subprocess
import sys
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pandas as pd
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from graft.plan.tags import displayed, make_tag
from graft.usercode.losses import find_losses
from graft.usercode.typed_arguments import convert_typed
from graft.values import Decoder, decode, encode
from graft.values.hints import Hinter
from graft.worker.results import encode_result
from tests.support.forking import graft_command

T = TypeVar("T")
BERLIN = ZoneInfo("Europe/Berlin")


class Shape(abc.ABC):  # noqa: B024
    pass


@dataclasses.dataclass(frozen=True)
class Shipping(Shape):
    kilos: Decimal


@dataclasses.dataclass(frozen=True)
class Express(Shipping):
    pass


@dataclasses.dataclass(frozen=True)
class Post:
    kilos: Decimal


@dataclasses.dataclass
class Box(Generic[T]):  # noqa: UP046 - users write both forms
    content: T


@dataclasses.dataclass
class Crate(Box[T]):
    pass


@attrs.frozen
class Account:
    _balance: Decimal


class Packed(msgspec.Struct, array_like=True):
    at: datetime


class Renamed(msgspec.Struct, rename="camel", omit_defaults=True):
    opens_at: datetime
    note: str = ""


class Point(NamedTuple):
    x: int
    day: date


class Opening(TypedDict):
    at: datetime


class Color(enum.Enum):
    RED = "red"


class Size(enum.Enum):
    A4 = (210, 297)


def reordered(table):
    ordered = OrderedDict(table)
    ordered.move_to_end(next(iter(ordered)))
    return ordered


ZONES = st.sampled_from([None, UTC, BERLIN, ZoneInfo("UTC"), timezone(timedelta(hours=1), "CET")])
DATETIMES = st.datetimes(timezones=ZONES)
DECIMALS = st.decimals(allow_nan=False, places=2)
SHIPPINGS = st.builds(Shipping, DECIMALS) | st.builds(Express, DECIMALS)
KEYS = st.sampled_from([st.integers(), st.dates(), st.just(Color.RED), st.text("ab1"), DECIMALS.filter(bool)])
LEAVES = st.sampled_from(
    [
        (datetime, DATETIMES),
        (date, st.dates() | DATETIMES),
        (time, st.times(timezones=ZONES)),
        (timedelta, st.timedeltas()),
        (Decimal | str, DECIMALS | st.just("1")),
        (date | Path | bytes | None, st.dates() | st.just(Path("2026-01-01")) | st.binary() | st.none()),
        (enum.Enum, st.sampled_from([Color.RED, Size.A4])),
        (Size, st.just(Size.A4)),
        (Shipping, SHIPPINGS),
        (Shape, SHIPPINGS),
        (Shipping | Post, SHIPPINGS | st.builds(Post, DECIMALS)),
        (Account, st.builds(Account, DECIMALS)),
        (Packed, st.builds(Packed, DATETIMES)),
        (Renamed, st.builds(Renamed, DATETIMES)),
        (tuple, st.builds(Point, st.integers(), st.dates()) | st.tuples(st.integers())),
        (Opening, st.fixed_dictionaries({"at": DATETIMES})),
        (set[int] | list[int], st.lists(st.integers()) | st.sets(st.integers(), max_size=1)),
        (dict, KEYS.flatmap(lambda keys: st.dictionaries(keys, st.integers()))),
        (Counter, st.builds(Counter, st.lists(st.integers(0, 3)) | st.text("ab"))),
        (dict[int | str, date], st.dictionaries(st.sampled_from([1, "2"]), st.dates())),
        (dict[datetime, int], st.dictionaries(DATETIMES, st.integers(), max_size=1)),
    ]
)


def containers(typed):
    annotation, values = typed
    lists, tables = st.lists(values, max_size=2), st.dictionaries(st.integers(0, 2), values, min_size=1)
    return st.sampled_from(
        [
            (list[annotation] | None, lists),
            (Sequence[annotation], lists | lists.map(tuple)),
            (Iterable[annotation], lists.map(tuple)),
            (tuple[int, annotation], st.tuples(st.integers(), values)),
            (Mapping[int, annotation], tables | tables.map(reordered)),
            (defaultdict[Any, annotation], tables.map(lambda table: defaultdict(list, table))),
            (Box[annotation], st.builds(Box, values)),
        ]
    )


TYPED_VALUES = st.recursive(LEAVES, lambda typed: typed.flatmap(containers), max_leaves=3).flatmap(
    lambda typed: st.tuples(st.just(typed[0]), typed[1])
)


def json_form(value):
    return json.loads(encode_result(value, None, sys.maxsize))


def stored_for(annotation, value):
    classes = {type(loss.value) for loss in find_losses(value, annotation) if not loss.is_untyped}
    return json.loads(json.dumps(Hinter(classes).add(json_form(value), value)))


def passed(annotation, value):
    return convert_typed(annotation, stored_for(annotation, value), Decoder(), lambda cls: True)


@pytest.mark.release
@settings(max_examples=250, deadline=None)
@given(TYPED_VALUES)
def test_values_arrive_as_in_a_function_call(typed):
    annotation, value = typed
    assert repr(passed(annotation, value)) == repr(value)
    stored = stored_for(annotation, value)
    assert decode(stored) == displayed(stored) == json_form(value)


def test_a_generic_subclass_keeps_the_type_of_its_content():
    assert passed(Box[Decimal], Crate(Decimal(1))) == Crate(Decimal(1))


def test_a_value_of_another_type_is_converted_from_its_json_form():
    class Weight(pydantic.BaseModel, strict=True):
        kilos: Decimal

    express = Express(Decimal(7))
    assert passed(dict, express) == {"kilos": "7"}
    assert passed(Post, express) == Post(Decimal(7))
    assert passed(Weight, express) == Weight(kilos=Decimal(7))
    assert passed(dict[str, int], {404: 2}) == {"404": 2}
    assert passed(str, datetime(2026, 1, 1, tzinfo=BERLIN)) == "2026-01-01T00:00:00+01:00"


def test_a_subclass_that_cannot_be_imported_does_not_become_its_base_class():
    stored = make_tag("hint", type="elsewhere:Overnight", value={"kilos": "1"})
    assert convert_typed(dict, stored, Decoder(), None) == {"kilos": "1"}
    with pytest.raises(TypeError, match="cannot find the class"):
        convert_typed(Shipping, stored, Decoder(), None)


def test_a_precise_annotation_needs_no_hints():
    class Row(TypedDict):
        day: date
        price: Decimal
        at: datetime
        post: Post | None

    rows = [{"day": date(2026, 1, 2), "price": Decimal(1), "at": datetime.now(UTC), "post": Post(Decimal(1))}]
    assert stored_for(list[Row], rows) == json_form(rows)


def test_pytz_zones_are_read_without_pytz(monkeypatch):
    monkeypatch.setitem(sys.modules, "pytz", None)
    frame = pd.DataFrame({"at": pd.date_range("2026-03-28", periods=2, tz=BERLIN)})
    stored = make_tag("datetime", value="2026-03-28T09:00:00+01:00", type=[{"pytz": "Europe/Berlin"}, 0])
    assert repr(decode(stored)) == repr(datetime(2026, 3, 28, 9, tzinfo=BERLIN))
    monkeypatch.setattr("graft.values.pandas_codecs.encode_zone", lambda zone: {"pytz": zone.key})  # as in pandas 2
    pd.testing.assert_frame_equal(decode(encode(frame)), frame)


FLOWS = """
from collections import Counter
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from zoneinfo import ZoneInfo
from dateutil import tz
from graft import Next, NodeResult, flow, task

@dataclass
class Shipping:
    kilos: int
    def fee(self): return 0

@dataclass
class Express(Shipping):
    def fee(self): return self.kilos

@task(cache="1h")
def choose() -> list[Shipping]: return [Shipping(1), Express(7)]
@task(executor="process")
def fee(shipping: Shipping) -> int: return shipping.fee()
@task
def opening() -> datetime: return datetime(2026, 3, 28, 9, tzinfo=ZoneInfo("Europe/Berlin"))
@task
def next_day(moment: datetime) -> str: return (moment + timedelta(days=1)).isoformat()
@task
def sales() -> dict[int, int]: return {2025: 10, 2026: 20}
@task
def latest(sales: dict) -> int: return sales.get(2026, 0)
@task
def letters() -> Counter: return Counter("aab")
@task
def top(counts: Counter) -> str: return counts.most_common(1)[0][0]
@task(cache="1h")
def price() -> Decimal: return Decimal(1)
@task
def kind(value: Decimal | str) -> str: return type(value).__name__
@task
def echo(value): return value
@task
def row(): return {"day": date(2026, 1, 2), "cell": (1, 2), "names": {7: "ann"}}
@task
def day(row: dict) -> str: return row["day"]
@task
def unnamed() -> datetime: return datetime(2026, 3, 28, 9, tzinfo=tz.tzstr("CET-1CEST"))

@flow
def main():
    shipments, by_year = choose(), sales()
    return {
        "fees": fee.map(shipments), "next": next_day(opening()), "latest": latest(by_year), "top": top(letters()),
        "kind": kind(price()), "echo": echo(shipments), "day": day(row()), "read": [by_year[2025], shipments[1].kilos],
    }

@flow
def unannotated(): return echo(sales())
@flow
def literals(): return [fee(Express(7)), fee(Shipping(1)), latest({2026: 1}), latest({"2026": 1})]
@task(expands=True)
def visit(shipping: Shipping):
    return NodeResult(1, next_nodes=[Next("visit", with_={"shipping": Express(0)})] * shipping.kilos)
@flow
def added(): return visit(Shipping(1))
@flow(name="main")
def plain_price(): return price()
@flow
def zone(): return next_day(unnamed())
@flow
def results(): return {"shipments": choose(), "opening": opening()}
"""


@pytest.fixture
def cli(tmp_path):
    (tmp_path / "hinted.py").write_text(FLOWS)
    return lambda *args: subprocess.run([*graft_command(), *args], cwd=tmp_path, capture_output=True, text=True)


@pytest.mark.release
def test_tasks_receive_what_was_returned(cli):
    assert cli("run", "hinted.py:plain_price").returncode == 0  # caches a result without the hint that `kind` needs
    for _ in range(2):  # the second run takes the shipments from the cache
        done = cli("run", "hinted.py:main")
        assert json.loads(done.stdout or "null") == {
            "fees": [0, 7],
            "next": "2026-03-29T09:00:00+02:00",
            "latest": 20,
            "top": "a",
            "kind": "Decimal",
            "echo": [{"kilos": 1}, {"kilos": 7}],
            "day": "2026-01-02",
            "read": [10, 7],
        }, done.stderr
    [warning] = [line for line in done.stderr.splitlines() if "warning" in line]
    assert "the result.day has the type date, but `row` of hinted:day receives its JSON form" in warning
    assert warning.startswith("  warning: row: ")  # in the summary
    assert warning.endswith("(likewise `.cell`, `.names`)")


@pytest.mark.release
def test_unavoidable_losses_are_reported(cli):
    checked = cli("check", "hinted.py:unannotated")
    assert "receives the numeric keys of a dict as strings" in checked.stdout + checked.stderr
    checked = cli("check", "hinted.py:literals")
    assert re.findall(r"GR303.*`(.*), but", checked.stdout + checked.stderr) == [
        " has the type Express",
        " has keys that are not strings",
    ]
    assert "the arguments of `Next` are passed in their JSON form" in cli("run", "hinted.py:added", "-v").stderr
    failed = cli("run", "hinted.py:zone")
    assert failed.returncode == 1
    assert "has no name; use `zoneinfo.ZoneInfo`" in failed.stderr


@pytest.mark.release
def test_the_caller_receives_what_was_returned(cli, tmp_path):
    script = "import hinted; print(hinted.results())"
    printed = subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path, text=True)
    assert "[Shipping(kilos=1), Express(kilos=7)]" in printed
    assert "ZoneInfo(key='Europe/Berlin')" in printed
