"""The flows that an async flow can start, their settings, and the params and results that cross between the runs."""

import subprocess
import sys
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated
from zoneinfo import ZoneInfo

import numpy as np
import pydantic
import pytest

import graft
from graft import Param, flow, signal, task
from graft.api.deployments import Deploy
from graft.errors import InvalidParams
from graft.plan import encode
from graft.programs.dag_builder import inspection
from graft.service.local import LocalService
from graft_dsl.compiler import compile_documents
from graft_dsl.python.builder import build_object
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo
from tests.async_flows.test_interaction import allow_secret_params
from tests.support.forking import forked
from tests.support.waiting import until

# ruff: noqa: F811

NOON = datetime(2026, 3, 2, 12, tzinfo=ZoneInfo("Europe/Paris"))
LOOKS_TAGGED = {"$graft": {"codec": "date", "value": "2026-01-01"}}


@dataclass
class Item:
    sku: str
    price: Decimal


class Order(pydantic.BaseModel):
    count: int = pydantic.Field(gt=0)
    label: str = ""

    @pydantic.field_validator("label")
    @classmethod
    def mark(cls, label):
        return f"{label}!"


def plan_of(site, function):
    return compile_documents(build_object(function, site.base, inspection()), site.base).plan


async def deploy(site, function):
    await LocalService(site.runs).deploy(Deploy(plan_of(site, function), str(site.base)))


@flow
async def receives(item: Item, order: Order, day: date, at: datetime, anything, ratio: float = 1):
    return item, order, day, at, anything, ratio


@task
def describe(item: Item, order: Order, day: date, at: datetime) -> tuple[Item, str, date, str]:
    return item, order.label, day, str(at.tzinfo)


@flow
def declared(item: Item, order: Order, day: date, at: datetime):
    return describe(item, order, day, at)


@flow
def doubles(item: Item):
    return {"total": price_of(item) * 2}


def typed_params():
    return {
        "item": Item("mug", Decimal("1.10")),
        "order": Order(count=1, label="a"),
        "day": date(2026, 3, 2),
        "at": NOON,
    }


@flow
async def passes_types():
    params = typed_params()
    for anything in ((1, {Decimal(2)}), LOOKS_TAGGED, None):
        result = await graft.arun(receives, params | {"anything": anything})
        assert result == (*params.values(), anything, 1)
        assert result[3].tzinfo == NOON.tzinfo
    assert await graft.arun(declared, params) == (params["item"], "a!", params["day"], "Europe/Paris")
    assert await graft.arun(doubles, {"item": params["item"]}) == {"total": Decimal("2.20")}

    first = await graft.astart(receives, params | {"anything": 1}, id="same")
    assert await graft.astart(receives, params | {"anything": 1}, id="same") == first
    assert (await (await graft.aget_run("same")).result())[0] == params["item"]


async def test_params_and_results_keep_their_types(local, eviction):
    await local.run(passes_types)


@flow
async def starts_by_name():
    params = typed_params() | {"order": {"count": 1}}
    item, order, day, at, anything, _ = await graft.arun("receives", params | {"anything": (1, Decimal(2))})
    assert (item, order, day, anything) == (params["item"], Order(count=1), params["day"], (1, Decimal(2)))
    assert at.tzinfo == NOON.tzinfo
    assert await graft.arun("declared", params) == [{"sku": "mug", "price": "1.10"}, "", "2026-03-02", "Europe/Paris"]
    with pytest.raises(InvalidParams, match="`ratio`"):
        await graft.astart("receives", params | {"anything": 1, "ratio": NOON})


async def test_a_deployed_flow_is_started_by_its_name(site):
    await deploy(site, receives)
    await deploy(site, declared)
    await site.run(starts_by_name)


@task
def write_report(ctx) -> graft.KeptFile:
    path = Path(probe.values["directory"], "report.txt")
    path.write_text("figures")
    kept = ctx.keep(path)
    path.unlink()
    return kept


@task
def read_report(report: Path) -> str:
    return Path(report).read_text()


@flow
async def measures(text: str, array, report):
    return len(text), int(array.sum()), await read_report(report), text


@flow
async def passes_large_values():
    params = {"text": "x" * 2_000_000, "array": np.ones(100_000), "report": await write_report()}
    *sizes, text = await graft.arun(measures, params)
    return *sizes, len(text)


async def test_files_and_large_values_cross(site):
    probe.values["directory"] = site.base
    assert await site.run(passes_large_values) == (2_000_000, 100_000, "figures", 2_000_000)


@flow
async def authenticates(key: Annotated[str, Param(secret=True)]):
    return await is_valid(key)


@task
def is_valid(key: str) -> bool:
    return key == "".join(reversed("laitnedifnoc"))


@flow
async def delegates(token: Annotated[str, Param(secret=True)]):
    first = await graft.astart(authenticates, {"key": token}, id="child")
    assert await graft.astart(authenticates, {"key": token}, id="child") == first
    return await first.result(), await graft.arun("authenticates", {"key": token})


async def test_a_secret_param_is_passed_on_without_being_stored(local, eviction):
    allow_secret_params(local)
    await deploy(local, authenticates)
    assert await local.run(delegates, token="confidential") == (True, True)
    assert "confidential" not in repr((local.view(), local.view("child")))


@task
def report_failure() -> None:
    probe.calls.append("hook")


@flow(
    name="renamed",
    timeout="5s",
    concurrency={"key": "all", "limit": 1},
    resources={"gpu": 1},
    on={"failure": {"python": report_failure}},
    retention={"keep": 5},
    hosts="shared",
)
async def configured(order: Order):
    await echo("began", uses={"gpu": 1})
    await signal("never")


@flow
async def starts_configured():
    with pytest.raises(graft.RunFailed, match="greater than 0"):
        await graft.arun(configured, {"order": {"count": 0}}, id="invalid")
    runs = [await graft.astart(configured, {"order": {"count": 1}}, id=id) for id in ("first", "second")]
    await signal("go")
    with pytest.raises(graft.RunFailed) as failure:
        await runs[0].result()
    return failure.value.status


async def test_a_started_flow_has_the_settings_that_the_library_gives_it(local):
    await local.start(starts_configured)
    await local.reach("go")
    await local.reach("never", run_id="first")
    assert local.runs.status("second") == "queued"
    assert encode(local.view("first").plan) == encode(plan_of(local, configured))
    await local.runs.signal("r", "go")
    assert await local.result() == "timed_out"
    await until(lambda: probe.calls.count("hook") >= 2)
    assert "start_renamed" in local.steps()


GREETING = """\
graft = 1
name = "hello"
params.who.type = "string"
outputs.result = "${ greet.out } ${ params.who }"
nodes.greet.run = "cat greeting.txt"
on.success.run = "touch greeted"
"""
SCRIPT = """\
from graft import flow, shell

@flow
async def spoken(who: str):
    return await shell("cat greeting.txt"), who
"""


@flow
async def starts_files():
    run = await graft.astart("letters/greet.toml", {"who": "you"})
    assert await graft.aget_run(run.id, "letters/greet.toml") == run
    return await run.result(), await graft.arun("letters/started_script.py:spoken", {"who": "me"})


async def test_a_file_runs_in_its_own_directory(local):
    (local.base / "letters").mkdir()
    for name, text in {"greet.toml": GREETING, "started_script.py": SCRIPT, "greeting.txt": "hello"}.items():
        (local.base / "letters" / name).write_text(text)
    assert await local.run(starts_files) == ({"result": "hello you"}, ("hello", "me"))
    await until((local.base / "letters" / "greeted").exists)


# Apps and scripts

shop = graft.App("shop")


@flow
async def plain(item: Item):
    return await price_of(item)


@task
def price_of(item: Item) -> Decimal:
    return item.price


@shop.flow
async def packs(item: Item):
    return await price_of(item)


@shop.flow
async def sells():
    params = {"item": Item("mug", Decimal("1.10"))}
    return [await graft.arun(target, params) for target in (packs, "packs", plain)]


@pytest.mark.slow
def test_an_app_starts_its_own_flows_and_plain_ones():
    with shop.testing():
        assert graft.run(sells) == [Decimal("1.10")] * 3


@flow
async def starts_app_flow():
    return (await graft.astart(packs, {"item": Item("mug", Decimal(1))})).id


async def test_the_flow_of_an_app_is_left_to_its_workers(local):
    run = local.view(await local.run(starts_app_flow))
    assert (run.app, run.status) == ("shop", "running")
    assert run.plan.root.nodes[-1].action.target == "__app__:packs"


BY_VALUE = """\
from dataclasses import dataclass
import graft, pydantic
from graft import arun, flow, task

@dataclass
class Point:
    x: int

class Scale(pydantic.BaseModel):
    by: int = 2

@task
def scaled(point: Point, scale: Scale) -> Point:
    return Point(point.x * scale.by)

@flow
def declared(point: Point, scale: Scale) -> Point:
    return scaled(point, scale)

@flow
async def nested(point: Point, scale: Scale, depth: int) -> Point:
    if depth == 0:
        return await arun(declared, {"point": point, "scale": scale})
    result = await graft.arun(nested, {"point": await scaled(point, scale), "scale": scale, "depth": depth - 1})
    assert type(result) is Point
    return result

print(graft.run(nested, {"point": Point(1), "scale": Scale(by=3), "depth": 1}, data="data"))
"""


@pytest.mark.release
def test_a_script_starts_the_flows_that_it_sends_by_value(tmp_path):
    (tmp_path / "script.py").write_text(BY_VALUE)
    done = subprocess.run(
        forked([sys.executable, "script.py"]), cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.stdout == "Point(x=9)\n", done.stderr
