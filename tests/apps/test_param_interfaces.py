"""Generated params reach a function unchanged through every interface, or the start is refused.

The oracle is the generated value itself. Its JSON is written here, as a user would write it, without Graft's codecs.
"""

import base64
import enum
import json
import os
import queue
import threading
from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import partial
from itertools import count
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest
import trio
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

import graft
from graft.cli import main
from graft.errors import InvalidParams
from tests.apps.attached import finished, open_standalone, open_workers
from tests.support.matrices import sizes
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until
from tests.support.web_api import Api

pytestmark = pytest.mark.slow

TOKEN = "a-token-for-the-webhook-of-this-test"
NEW_YEAR = "0 0 1 1 *"


class Color(enum.Enum):
    RED = "red"
    NULL = "null"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


class Ratio(enum.Enum):
    HALF = 0.5
    WIDE = (16, 9)


@dataclass
class Line:
    price: Decimal
    day: date


@attrs.frozen
class Box:
    size: float


class Point(NamedTuple):
    x: int
    label: str


class Row(TypedDict):
    id: UUID


class Event(msgspec.Struct):
    at: datetime


class Patch(pydantic.BaseModel):
    title: str
    pages: int = 10


type Money = Decimal

TEXT = st.text(max_size=6) | st.sampled_from(["010", "1.10", "NO", "a,b", "[1]", " x ", "${ 1 }", "a\nb", "--x"])
WORDS = TEXT.filter(lambda text: text and "\0" not in text and "\r" not in text)
INTS = st.integers(-(2**63), 2**63 - 1)
FLOATS = st.floats(allow_nan=False, allow_infinity=False)
DECIMALS = st.decimals(-(10**20), 10**20, places=2) | st.sampled_from(
    [Decimal("1.000000000000000001"), Decimal("1E+3")]
)
ZONES = st.sampled_from([None, UTC, timezone(timedelta(hours=5, minutes=30))])
DATETIMES = st.datetimes(timezones=ZONES).map(lambda moment: moment.replace(fold=0))
JSON = st.recursive(
    st.none() | st.booleans() | INTS | FLOATS | WORDS,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(["b", "2", "1"]), inner),
    max_leaves=3,
)
few = partial(st.lists, max_size=2)

TYPES = {
    "text": (str, WORDS),
    "whole": (int, INTS),
    "real": (float, FLOATS),
    "flag": (bool, st.booleans()),
    "price": (Decimal, DECIMALS),
    "money": (Money, DECIMALS),
    "uuid": (UUID, st.uuids()),
    "blob": (bytes, st.binary(min_size=1, max_size=4)),
    "file": (Path, st.sampled_from([Path("a/b.txt"), Path("/1")])),
    "day": (date, st.dates()),
    "hour": (time, st.times().map(lambda hour: hour.replace(fold=0))),
    "moment": (datetime, DATETIMES),
    "span": (timedelta, st.timedeltas(timedelta(days=-1), timedelta(days=400))),
    "color": (Color, st.sampled_from(Color)),
    "level": (Level, st.sampled_from(Level)),
    "ratios": (list[Ratio], st.permutations(list(Ratio))),
    "mode": (Literal["1", "fast"], st.sampled_from(["1", "fast"])),
    "maybe": (str | None, st.none() | WORDS.filter(lambda text: text != "null")),
    "tip": (Decimal | None, st.none() | DECIMALS),
    "texts": (list[str], few(WORDS)),
    "prices": (list[Decimal], few(DECIMALS)),
    "days": (tuple[date, ...], few(st.dates()).map(tuple)),
    "pair": (tuple[int, str], st.tuples(INTS, WORDS)),
    "ids": (set[int], few(INTS).map(set)),
    "tags": (frozenset[str], few(WORDS).map(frozenset)),
    "rates": (dict[str, Decimal], st.dictionaries(WORDS, DECIMALS, max_size=2)),
    "names": (dict[int, str], st.dictionaries(INTS, WORDS, max_size=2)),
    "daily": (dict[date, int], st.dictionaries(st.dates(), INTS, max_size=2)),
    "timed": (dict[datetime, float], st.dictionaries(DATETIMES, FLOATS, max_size=2)),
    "shares": (dict[float, int], st.dictionaries(FLOATS, INTS, max_size=2)),
    "slot": (tuple[date, datetime], st.tuples(st.dates(), DATETIMES)),
    "line": (Line, st.builds(Line, DECIMALS, st.dates())),
    "box": (Box, st.builds(Box, FLOATS)),
    "point": (Point, st.builds(Point, INTS, WORDS)),
    "row": (Row, st.fixed_dictionaries({"id": st.uuids()})),
    "event": (Event, st.builds(Event, DATETIMES)),
    "patch": (Patch, st.builds(Patch, title=WORDS) | st.builds(Patch, title=WORDS, pages=st.just(10))),
    "free": (Any, JSON),
}
"""The annotation and the values of each param."""


def as_json(value):
    match value:
        case enum.Enum():
            return as_json(value.value)
        case Decimal() | UUID() | Path():
            return str(value)
        case date() | time():
            return value.isoformat()
        case timedelta():
            return value.total_seconds()
        case bytes():
            return base64.b64encode(value).decode()
        case list() | tuple() | set() | frozenset():
            return list(map(as_json, value))
        case Mapping():
            return {str(as_json(key)): as_json(item) for key, item in value.items()}
        case Patch():
            return value.model_dump(exclude_unset=True)
        case Line():
            return as_json({"price": value.price, "day": value.day})
        case Box():
            return {"size": value.size}
        case Event():
            return {"at": as_json(value.at)}
    return value


def exactly(value):
    """Describe a value with its types, the order of its keys and the fields that are set."""
    match value:
        case set() | frozenset():
            return isinstance(value, frozenset), sorted(value)
        case Patch():
            return value, value.model_fields_set
    return repr(value)


def declare(app, name, annotations, arrived, **options):
    """Declare a background task, an async flow and a DAG that have the same params, and report what they get."""
    params = ", ".join(f"{param}: annotations[{param!r}]" for param in annotations)
    arguments = ", ".join(f"{param}={param}" for param in annotations)
    trigger = {"webhook": "token", "secret": "PARAMS_TOKEN"}
    trigger["params"] = {param: graft.expression(f"trigger.body.{param}") for param in annotations}
    scope = {"annotations": annotations, "arrived": arrived, "__name__": __name__}
    exec(
        f"def {name}_task({params}): arrived.put(dict({arguments}))\n"
        f"async def {name}_flow({params}): arrived.put(dict({arguments}))\n"
        f"def {name}_dag({params}): {name}_task({arguments})\n",
        scope,
    )
    scope[f"{name}_task"] = app.task(scope[f"{name}_task"])
    for kind in ("flow", "dag"):
        app.flow(triggers=[trigger], secrets={"PARAMS_TOKEN": {"env": "PARAMS_TOKEN"}}, **options)(
            scope[f"{name}_{kind}"]
        )
    globals().update({key: value for key, value in scope.items() if key.startswith(name)})


class Site:
    """A server with the HTTP API and a worker, on a background thread. Each interface returns the id of its run."""

    def __init__(self, directory):
        self.directory = directory
        self.arrived = queue.SimpleQueue()
        self._numbers = count()

    async def serve(self, ready):
        async with AsyncExitStack() as stack:
            self.member = await stack.enter_async_context(open_standalone(self.directory))
            self.app = graft.App("site", server=self.member.address, release="r1")
            declare(self.app, "typed", {name: annotation for name, (annotation, _) in TYPES.items()}, self.arrived)
            declare(self.app, "strict", STRICT, self.arrived, concurrency={"limit": 1})
            workers = await stack.enter_async_context(open_workers(self.app, self.directory))
            await workers.start(self.member.connect())
            nursery = await stack.enter_async_context(trio.open_nursery())
            self.api = await stack.enter_async_context(Api(self.member.engine, self.directory, nursery))
            self.call = partial(trio.from_thread.run, trio_token=trio.lowlevel.current_trio_token())
            self.stop = trio.Event()
            ready.set()
            await self.stop.wait()
            nursery.cancel_scope.cancel()

    def outcome(self, run_id):
        async def wait():
            return await until(lambda: finished(self.member.client, run_id))

        return self.call(wait)

    def _post(self, path, **options):
        response = self.call(partial(self.api.post, path, **options))
        if not response.is_success:
            raise InvalidParams(response.text)
        return response.json()

    def _command(self, flow, *arguments):
        run_id = f"command-{next(self._numbers)}"
        if main(["run", flow, "--server", self.member.address, "--id", run_id, "--detach", "-q", *arguments]):
            raise InvalidParams(self.capsys.readouterr().err)
        return run_id

    def option(self, flow, values):
        forms = as_json(values)
        texts = {name: json.dumps(form) for name, form in forms.items() if type(form) is not str or name == "free"}
        return self._command(flow, *(f"--{name}={text}" for name, text in (forms | texts).items()))

    def params_file(self, flow, values):
        file = self.directory / "params.json"
        file.write_text(json.dumps(as_json(values)))
        return self._command(flow, "--params-file", str(file))

    def http(self, flow, values):
        return self._post(f"/flows/{flow}/runs", json={"params": as_json(values)})["run_id"]

    def web_form(self, flow, values):
        """Send what the Start form does: the text of each field of a scalar type, and JSON for the others."""
        params = as_json(values)
        for view in self.call(self.api.read, f"/flows/{flow}")["params"]:
            if view["kind"] in ("int", "float", "duration") and not view["choices"]:
                params[view["name"]] = str(params[view["name"]])
        return self._post(f"/flows/{flow}/runs", json={"params": params})["run_id"]

    def trigger(self, flow, values):
        headers = {"Authorization": f"Bearer {TOKEN}", "Idempotency-Key": f"event-{next(self._numbers)}"}
        return self._post(f"/flows/{flow}/triggers/webhook", json=as_json(values), headers=headers)["run_id"]

    def enqueue(self, flow, values):
        return globals()[flow].enqueue(**values).id

    def start(self, flow, values):
        return graft.start(self.app.flows[flow], values).id

    def start_by_name(self, flow, values):
        return graft.start(flow, values, server=self.member.address).id

    def _schedule(self, flow, values):
        """Create a schedule, and save its listing again."""
        name = str(next(self._numbers))
        self.app.schedule(flow, name, cron=NEW_YEAR, params=values)
        [listed] = [view for view in self.app.schedules(flow) if view.local_name == name]
        self.app.schedule(flow, name, cron=NEW_YEAR, params=listed.params)
        return listed.name

    def schedule(self, flow, values):
        return self._post(f"/schedules/{self._schedule(flow, values)}/trigger", json={})["run_id"]

    def backfill(self, flow, values):
        days = {"start": "2020-01-01", "end": "2020-01-01"}
        return self._post(f"/schedules/{self._schedule(flow, values)}/backfill", json=days)["started"][0]


def interfaces_of(kind):
    common = "option params_file web_form http start start_by_name schedule backfill".split()  # noqa: SIM905
    return [*common, "enqueue" if kind == "task" else "trigger"]


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("site"))
    ready = threading.Event()
    thread = threading.Thread(target=trio.run, args=(site.serve, ready))
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(os.environ, "PARAMS_TOKEN", TOKEN)
        thread.start()
        while not ready.wait(0.1):
            assert thread.is_alive()
        yield site
        graft.shutdown()
        site.call(_set, site.stop)
        thread.join(DEFAULT_TIMEOUT_SECONDS)


async def _set(event):
    event.set()


@pytest.fixture
def site(served, capsys):
    served.capsys = capsys
    return served


@pytest.mark.hypothesis
@sizes("examples", 3, 30)
@pytest.mark.parametrize("kind", ["task", "flow", "dag"])
def test_every_interface_gives_the_function_equal_values(site, kind, examples):
    # Shrinking would take minutes, and a failure names its param anyway.
    @settings(max_examples=examples, phases=[Phase.generate], deadline=None, suppress_health_check=list(HealthCheck))
    @given(st.fixed_dictionaries({name: values for name, (_, values) in TYPES.items()}))
    def check(values):
        changes = {}
        for interface in interfaces_of(kind):
            run = site.outcome(getattr(site, interface)(f"typed_{kind}", values))
            assert run.status == "succeeded", (interface, run.error)
            for name, value in site.arrived.get_nowait().items():
                if exactly(value) != exactly(values[name]):
                    changes[interface, name] = values[name], value
        assert not changes, "\n".join(map(str, changes.items()))

    check()


STRICT = {
    "prices": list[Decimal],
    "names": dict[int, str],
    "pair": tuple[int, str],
    "days": dict[date, int],
    "shares": dict[float, int],
    "slot": tuple[datetime, int],
    "age": Annotated[int, pydantic.Field(gt=0)],
    "ratio": Ratio,
}
VALID = {"prices": [], "names": {}, "pair": [1, "a"], "age": 1, "ratio": 0.5}
VALID |= {"days": {"2020-01-01": 1}, "shares": {"0.5": 1}, "slot": ["2020-01-01T09:00:00", 1]}


@pytest.mark.parametrize("kind", ["task", "flow", "dag"])
def test_every_interface_for_json_refuses_a_malformed_decimal(site, kind):
    # A task gets the arguments of a Python call as they are.
    exempt = ("enqueue", "start") if kind == "task" else ()
    for interface in interfaces_of(kind):
        if interface not in exempt:
            with pytest.raises(InvalidParams, match="prices"):
                getattr(site, interface)(f"strict_{kind}", VALID | {"prices": ["12,50"]})


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("names", {"one": "a"}),
        ("days", {"today": 1}),
        ("shares", {"0,5": 1}),
        ("pair", [1]),
        ("pair", ["a", "a"]),
        ("slot", ["now", 1]),
    ],
)
def test_a_start_by_name_checks_keys_and_tuples(site, name, value):
    with pytest.raises(InvalidParams, match=f'"field": "{name}"'):
        site.http("strict_dag", VALID | {name: value})


@pytest.mark.parametrize(("kind", "name"), [("task", "age"), ("flow", "age"), ("dag", "age"), ("flow", "ratio")])
def test_a_value_that_only_a_worker_can_refuse_fails_the_run_instead_of_parking_it(site, kind, name):
    run = site.outcome(site.http(f"strict_{kind}", VALID | {name: 0}))
    assert (run.status, f"`{name}`" in run.error.title) == ("failed", True)


def test_a_form_learns_the_python_type_and_the_field_of_a_problem(site):
    views = {view["name"]: view["type"] for view in site.call(site.api.read, "/flows/typed_flow")["params"]}
    assert [views[name] for name in ("money", "tip", "text")] == ["Decimal", "Decimal?", "string"]
    with pytest.raises(InvalidParams, match='"field": "prices"'):
        site.http("strict_flow", VALID | {"prices": ["19,90"]})
