"""The API's view of a run's signals, its blocked or failed children, and its internal steps."""

import pytest
from attrs import evolve

from graft.api.deployed_flows import package_flow
from graft.api.operations import Retry
from graft.api.repairs import StaleCheck
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.repairs.planner import Planner
from graft.use_cases.repairs.retries import describe_planned_retry
from tests.support.waiting import until

pytestmark = pytest.mark.slow

FLOWS = """\
from typing import Literal

from pydantic import BaseModel

import graft

class Decision(BaseModel):
    action: Literal["amend", "cancel"]

@graft.task
def log(text: str) -> None: ...

@graft.task
def book() -> None:
    raise ConnectionError

@graft.flow
async def shipment():
    await book()

@graft.flow
async def locked():
    await log("lock")
    try:
        await book()
    finally:
        await log("unlock")

@graft.flow(on_error="park")
async def parked():
    await book()

@graft.flow
async def order(child: str, input: Decision):
    await graft.arun(globals()[child], id="child")

@graft.flow
async def review():
    await log("é" * 200)
    await graft.signal("decision", returns=Decision)
"""


async def start(api, flow, **params):
    file = api.base / "related_runs.py"
    file.write_text(FLOWS)
    request, _ = package_flow(compile_flow(f"{file}:{flow}"), bundle=False)
    await api.service.deploy(evolve(request, source=""))
    await api.post_ok(f"/flows/{flow}/runs", run_id="r", params=params)
    await until(lambda: (run := api.engine.summary("r")).waiting or run.ended_at)


async def test_a_signal_has_a_form_and_its_row_shows_the_payload(api):
    await start(api, "review")
    (form,) = (await api.read("/runs/r/signal-forms"))["items"]
    assert (form["name"], form["is_awaited"]) == ("decision", True)
    assert [field["name"] for field in form["fields"]] == ["action"]
    assert (await api.read("/runs/r/request-forms"))["items"] == []

    refused = await api.post("/runs/r/signal", json={"name": "decision", "data": {"action": "ammend"}})
    assert "Decision.action" in refused.text
    await api.post_ok("/runs/r/signal", name="decision", data={"action": "amend"})
    await api.engine.wait_end("r")
    calls = await api.read("/runs/r/calls")
    assert calls["counts"] == {"skipped": 1, "succeeded": 2}
    log, _, wait = (entry["call"] for entry in calls["entries"])
    assert wait["payload"] == '{"action": "amend"}'
    assert log["arguments"].endswith("é…")


async def test_a_parent_offers_no_retry_while_its_child_is_parked(api):
    await start(api, "order", child="parked", input={"action": "amend"})
    assert "retry" in (await api.read("/runs/child"))["operations"]
    assert "retry" not in (await api.read("/runs/r"))["operations"]
    assert "it waits for run child" in (await api.get("/runs/r/retry-preview")).text


async def test_previews_list_the_failed_child_and_no_validator(api):
    await start(api, "order", child="shipment", input={"action": "amend"})
    assert "params@input" in [step.path for step in (await api.service.get("r")).steps]
    preview = await api.read("/runs/r/retry-preview")
    assert (preview["children"], preview["children_count"]) == (["child"], 1)
    plan = await Planner(StaleCheck()).plan(api.service, Retry("r"))
    lines = (await describe_planned_retry(api.service, plan, "")).lines
    assert "  also retries these runs, when it awaits them: child" in lines
    assert "params@" not in str([preview, lines, await api.read("/flows/order/grid")])

    await api.engine.dismiss("child")
    assert (await api.read("/runs/r/retry-preview"))["children"] == []


async def test_a_preview_warns_of_a_child_that_blocks_the_retry(api):
    await start(api, "order", child="locked", input={"action": "amend"})
    refusal = (await api.read("/runs/r/retry-preview"))["refusal"]
    assert "the awaited run child cannot be retried" in refusal
    assert (await api.post("/runs/r/retry", json={})).status_code == 409
