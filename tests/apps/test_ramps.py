"""Candidates and withdrawn releases, as operators and workers see them."""

import json
import re
from functools import partial

import pytest
import trio

import graft
from graft.api.starts import Start
from graft.errors import Denied, UnknownFlow, UsageError
from graft.member.server.monitoring import flow_metrics as metrics
from graft.worker.hosts import app_wire
from graft_dsl import compile_text
from tests.apps.attached import open_standalone, open_workers
from tests.apps.fake_workers import order_plan
from tests.apps.test_operations import SHOP, shop  # noqa: F401
from tests.apps.test_probes import OK, get
from tests.member.server.harness import lazy_hosts, steady_members  # noqa: F401
from tests.support.forking import graft_command
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.teams import open_teams
from tests.support.waiting import until, until_sync
from tests.support.web_api import as_user

WITH_COUPON = order_plan("[params]\ncoupon = { type = 'string', default = '' }")
REFUND = compile_text("graft = 1\nname = 'refund'\n[nodes.pay]\nrun = 'true'").plan

app = graft.App("site")


@app.flow
async def welcome() -> None: ...


async def ramping(shop, plan=None):  # noqa: F811
    await shop.workers.connect("A")
    await shop.workers.connect("B", plan, is_candidate=True)


async def test_every_view_has_the_shares_and_the_outcomes_of_the_releases(shop):  # noqa: F811
    await ramping(shop)
    await shop.client.ramp_release("shop", "B", 100)
    for run_id in ("fails", "parks"):
        await shop.start(run_id)
    await shop.workers.end("fails", "failed", "bug", "it failed")
    await shop.client.wait("fails")
    await shop.park("parks")
    await shop.client.ramp_release("shop", "B", 10)

    assert "A, current 90% 1 0 0 0 0 B, candidate 10% 1 1 1 1 1" in await shop.graft("release", "shop")
    for view in (json.loads(await shop.graft("release", "shop", "--json")), (await shop.api.read("/apps"))["items"][0]):
        assert (view["candidate"], view["releases"][1]["percent"], view["releases"][1]["failed_runs"]) == ("B", 10, 1)
    gauges = shop.sample()
    assert gauges[metrics.RELEASE_PERCENT] == {(*SHOP, "A"): 90, (*SHOP, "B"): 10}
    assert [gauges[metrics.RELEASE_RUNS][*SHOP, release, "failed"] for release in "AB"] == [0, 1]

    await shop.client.choose_release("shop", "A")
    assert "B, withdrawn" in await shop.graft("status")


async def test_only_a_few_releases_have_their_own_series(shop):  # noqa: F811
    for number in range(metrics.MAX_RELEASES + 2):
        await shop.workers.connect(f"v{number}")
    assert len(shop.sample()[metrics.RELEASE_PERCENT]) == metrics.MAX_RELEASES


async def test_every_view_names_the_command_if_only_the_candidate_has_workers(shop):  # noqa: F811
    await ramping(shop)
    assert not await shop.client.inbox()
    await shop.workers.leave("A")
    for command in (["inbox"], ["status"], ["release", "shop"]):
        assert "run `graft release shop B`" in await shop.graft(*command), command
    assert shop.sample()[metrics.APP_UNCHOSEN] == {SHOP: 1}
    with pytest.raises(UsageError, match="A of shop cannot be chosen: it has no worker"):
        await shop.client.choose_release("shop", "A")
    await shop.client.choose_release("shop", "B")
    assert not await shop.client.inbox()


@pytest.mark.parametrize(("app", "release", "percent"), [("shop", "B", 101), ("shop", "a b", 1), ("shoe", "B", 1)])
async def test_an_invalid_ramp_is_refused(shop, app, release, percent):  # noqa: F811
    await ramping(shop)
    with pytest.raises(UsageError):
        await shop.client.ramp_release(app, release, percent)


async def test_only_params_that_the_current_release_lacks_send_a_start_to_the_candidate(shop):  # noqa: F811
    await ramping(shop, WITH_COUPON)
    for run_id, params, release in (("plain", {}, "A"), ("coupon", {"coupon": "x"}, "B")):
        await shop.client.start_run(Start(WITH_COUPON, params, "app:shop/B", run_id))
        await shop.client.start_flow("order", params, run_id=f"{run_id}-by-name")
        assert {(await shop.client.summary(id)).release for id in (run_id, f"{run_id}-by-name")} == {release}


@pytest.mark.release
async def test_a_start_by_name_finds_the_params_of_the_candidate(shop, tmp_path):  # noqa: F811
    await ramping(shop, WITH_COUPON)
    file = tmp_path / "params.json"
    file.write_text('{"coupon": "x"}')
    command = [*graft_command(), "run", "order", "--detach", "--server", shop.address]
    for run_id, options in {"plain": (), "option": ("--coupon", "x"), "file": ("--params-file", str(file))}.items():
        await trio.run_process([*command, "--id", run_id, *options])
    for run_id, params in {"plain-call": {}, "call": {"coupon": "x"}}.items():
        await graft.astart("order", params, id=run_id, server=shop.address)
    releases = {run.run_id: run.release for run in await shop.client.list()}
    assert releases == {"plain": "A", "option": "B", "file": "B", "plain-call": "A", "call": "B"}
    assert (await shop.client.get("option")).params == {"coupon": "x"}


async def test_a_flow_that_only_the_candidate_has_starts_by_name(shop):  # noqa: F811
    await ramping(shop, REFUND)
    assert (await shop.api.post("/flows/refund/runs", json={"run_id": "r"})).status_code == 201
    assert (await shop.client.summary("r")).release == "B"
    await shop.client.choose_release("shop", "A")
    with pytest.raises(UnknownFlow, match="there is no deployed flow refund"):
        await shop.client.start_flow("refund")


async def test_a_choice_over_http_needs_an_author(shop):  # noqa: F811
    await ramping(shop)
    for action, body, expected in (("ramp", {"percent": 25}, ("A", 75)), ("choose", {}, ("B", 100))):
        post = partial(shop.api.post, f"/apps/shop/releases/B/{action}", json=body)
        assert (await post(headers=as_user("bob", "viewer"))).status_code == 403
        assert (await post(headers=as_user("bob", "author"))).status_code == 204
        (view,) = await shop.client.apps()
        assert (view.current, view.releases[0].percent) == expected


async def test_a_choice_is_audited_and_reaches_the_withdrawn_worker(tmp_path):
    async with open_teams(tmp_path) as teams, open_workers(app, tmp_path) as workers:
        connect = partial(teams.client, "red-author", "red")
        current = await workers.start(connect)
        candidate = await workers.start(connect, release="r2", is_candidate=True)
        async with teams.client("red-viewer", "red") as viewer, connect() as author:
            with pytest.raises(Denied, match="Workflows/ChooseRelease"):
                await viewer.choose_release("site", "r2")
            await author.ramp_release("site", "r2", 10)
            await author.choose_release("site", "r1")
        await until(lambda: candidate.attachment.is_withdrawn)
        assert not current.attachment.is_withdrawn
        records = [record for record in teams.audited if record.outcome == "succeeded" and "Release" in record.method]
        assert [(record.target, record.text) for record in records] == [
            ("site", "RampRelease version=r2 percent=10"),
            ("site", "ChooseRelease version=r1"),
        ]


async def test_a_member_that_would_ignore_the_flag_refuses_a_candidate(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "graft.dispatch.apps.handler._check_offer", lambda offer: app_wire.check_version(offer.protocol)
    )
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        with pytest.raises(UsageError, match="of the protocol"):
            await workers.start(member.connect(), is_candidate=True)


FLOWS = """
import os
import graft

app = graft.App("shop", release=os.environ["RELEASE"])

@app.flow
async def greet(name: str{param}) -> str:
    return os.environ["RELEASE"]

@app.flow
async def order() -> str:
    return await graft.arun(greet, {{"name": "ann"{argument}}})
"""


def test_a_worker_is_ramped_and_rolled_back_from_the_terminal(project):
    project.write("v1.py", FLOWS.format(param="", argument=""))
    project.write("v2.py", FLOWS.format(param=", title: str", argument=', "title": "Dr"'))
    project.worker("v1:app", RELEASE="v1")
    candidate = project.worker("v2:app", "--candidate", "--probes", "127.0.0.1:0", RELEASE="v2")
    address = re.search(r"127\.0\.0\.1:\d+", candidate.err)[0]

    def result():
        return project.python("import graft; print(graft.run('order'))").stdout.strip()

    assert (result(), get(address, "/readyz")) == ("v1", OK)
    assert "100%" in project.graft("release", "shop", "v2", "--percent", "100")[1]
    assert result() == "v2"  # Only the candidate accepts the params with which its flow starts another.
    assert "v2, withdrawn" in project.graft("release", "shop", "v1")[1]
    assert result() == "v1"
    until_sync(lambda: get(address, "/readyz") == (503, "the worker's release is withdrawn\n"))
