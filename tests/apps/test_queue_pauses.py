"""Named queues as operators see and pause them: in commands, the client, the HTTP API and the metrics."""

import json
from functools import partial

import pytest
import trio

import graft
from graft.engine.commands import ShelveRuns
from graft.errors import Denied, UsageError
from graft.member.server.monitoring import flow_metrics as metrics
from tests.apps.attached import open_standalone, open_workers, result_of, step_of
from tests.apps.fake_workers import MAX_STEPS, order_plan
from tests.apps.test_operations import shop  # noqa: F401
from tests.member.server.harness import lazy_hosts, steady_members  # noqa: F401
from tests.support.forking import graft_command
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.teams import open_teams
from tests.support.waiting import until
from tests.support.web_api import as_user

MAIL = order_plan("queue = 'mail'")
LABELS = ("default", "shop", "mail")

app = graft.App("site")


@graft.task(queue="mail")
async def send() -> str:
    return "sent"


@app.flow
async def welcome() -> list:
    return [await graft.step("look_up", lambda: "ann"), await send()]


async def graft_queue(*arguments):
    """Run `graft queue` in a process, since a command that changes something handles signals. Return its output."""
    done = await trio.run_process([*graft_command(), "queue", *arguments], capture_stdout=True, capture_stderr=True)
    return (done.stdout + done.stderr).decode()


async def mail_of(client):
    return next(queue for queue in await client.named_queues() if queue.name == "mail")


async def test_every_view_has_the_figures_of_a_queue(shop):  # noqa: F811
    await shop.workers.connect("A", MAIL)
    assert [(queue.name, queue.length) for queue in await shop.client.named_queues()] == [("default", 0), ("mail", 0)]
    for number in range(MAX_STEPS + 3):
        await shop.start(f"r{number}", plan=MAIL)

    queue = await mail_of(shop.client)
    assert (queue.app, queue.length, queue.running, queue.workers, queue.paused) == ("shop", 3, MAX_STEPS, 1, False)
    assert queue.oldest_queued_at == (await shop.client.summary(f"r{MAX_STEPS}")).started_at
    for command in (["status"], ["queue", "ls"]):
        assert "mail shop 3 " in await shop.graft(*command)
    assert json.loads(await shop.graft("status", "--json"))["named_queues"][1]["length"] == 3
    assert '"length":3' in (await shop.graft("queue", "ls", "--json")).replace(" ", "")
    assert (await shop.api.read("/named-queues"))["items"][1]["length"] == 3
    gauges = shop.sample()
    named = (metrics.NAMED_LENGTH, metrics.NAMED_RUNNING, metrics.NAMED_WORKERS, metrics.NAMED_PAUSED)
    assert [gauges[gauge][LABELS] for gauge in named] == [3, MAX_STEPS, 1, 0]
    assert LABELS in gauges[metrics.NAMED_AGE]


@pytest.mark.parametrize("is_on_disk", [False, True])
async def test_a_paused_queue_explains_its_wait_and_reports_no_missing_worker(shop, is_on_disk):  # noqa: F811
    server = f"--server={shop.address}"
    await shop.start("r", plan=MAIL)
    assert shop.sample()[metrics.BLOCKED]
    assert "paused the queue mail of shop" in await graft_queue("pause", "mail", "--reason=outage", server)
    if is_on_disk:
        host = shop.engine.host
        await host.submitter.request(ShelveRuns((1,), **host.stamp()))
        assert host.engine.state.lanes

    assert not shop.sample()[metrics.BLOCKED]
    assert shop.sample()[metrics.NAMED_PAUSED][LABELS] == 1
    assert not await shop.client.inbox()
    assert (await shop.api.read("/overview"))["no_worker"] == []
    status = await shop.graft("status")
    assert "outage" in status
    assert "without a worker" not in status
    for command in (["explain", "r"], ["show", "r"]):
        assert "its queue is paused: mail" in await shop.graft(*command)
    assert "outage; continue it with `graft queue resume mail --app shop`" in await shop.graft("explain", "r")
    assert '"code":"queue"' in (await shop.api.get("/runs/r/explanation")).text

    await shop.workers.connect("A", MAIL)
    assert (await mail_of(shop.client)).running == 0
    assert "resumed the queue mail of shop" in await graft_queue("resume", "mail", "--app=shop", server)
    await shop.workers.end("r")
    assert (await shop.client.wait("r")).status == "succeeded"


async def test_a_second_pause_keeps_the_reason_of_the_first(shop):  # noqa: F811
    await shop.workers.connect("A", MAIL)
    for reason in ("outage", "outage", "lunch", "audit"):
        await shop.client.pause_queue("mail", reason)
    note = (await mail_of(shop.client)).pause_note
    assert [note.count(reason) for reason in ("outage", "lunch", "audit")] == [1, 0, 1]


async def test_an_unknown_or_ambiguous_queue_is_refused(shop):  # noqa: F811
    await shop.workers.connect("A", MAIL)
    for change in (shop.client.pause_queue, shop.client.resume_queue):
        with pytest.raises(UsageError, match="no app has a queue named mial") as raised:
            await change("mial")
        assert "did you mean mail?" in raised.value.hint
        with pytest.raises(UsageError, match="there is no app 'shpo'"):
            await change("mail", app="shpo")
    with pytest.raises(UsageError, match="not a valid name"):
        await shop.client.pause_queue("a b", force=True)
    refused = await shop.api.post("/apps/shop/queues/sms/pause", json={})
    assert (refused.status_code, "set `force`" in refused.text) == (400, True)
    assert await shop.client.pause_queue("sms", force=True) == "shop"

    await shop.client.start_run(graft.client.Start(MAIL, {}, "app:site/A", "r"))
    with pytest.raises(UsageError, match="several apps: shop, site"):
        await shop.client.pause_queue("mail")
    await shop.client.pause_queue("mail", app="site")
    paused = [(queue.app, queue.name) for queue in await shop.client.named_queues() if queue.paused]
    assert paused == [("shop", "sms"), ("site", "mail")]


async def test_a_pause_over_http_needs_an_author_and_stays_in_its_namespace(shop):  # noqa: F811
    await shop.workers.connect("A", MAIL)
    await shop.workers.connect("B", MAIL, namespace="team")

    async def notes(namespace):
        return [item["pause_note"] for item in (await shop.api.read("/named-queues", namespace=namespace))["items"]]

    for action, expected in (("pause", "by bob: outage"), ("resume", "")):
        post = partial(shop.api.post, f"/apps/shop/queues/mail/{action}?namespace=team", json={"reason": "outage"})
        for role in ("viewer@team", "author"):
            assert (await post(headers=as_user("bob", role))).status_code == 403
        assert (await post(headers=as_user("bob", "author@team"))).status_code == 204
        assert (await notes("team"), await notes("default")) == (["", expected], ["", ""])


async def test_a_pause_is_audited(tmp_path):
    async with open_teams(tmp_path) as teams, open_workers(app, tmp_path) as workers:
        await workers.start(partial(teams.client, "red-author", "red"))
        async with teams.client("red-viewer", "red") as viewer, teams.client("red-author", "red") as author:
            with pytest.raises(Denied, match="Workflows/PauseQueue"):
                await viewer.pause_queue("default")
            await author.pause_queue("default")
            assert [(queue.app, queue.paused, queue.workers) for queue in await viewer.named_queues()] == [
                ("site", True, 1)
            ]
            await author.resume_queue("default")
        records = [record for record in teams.audited if record.outcome == "succeeded" and "Queue" in record.method]
        assert [(record.namespace, record.target, record.text) for record in records] == [
            ("red", "default", "PauseQueue app=site"),
            ("red", "default", "ResumeQueue app=site"),
        ]


async def test_a_flow_waits_at_an_inline_step_or_a_task_whose_queue_is_paused(tmp_path):
    async def is_held(path):
        step = await step_of(client, run, path)
        return step is not None and step.reason.startswith("its queue is paused")

    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        client = member.client
        await workers.start(member.connect())
        await client.pause_queue("default")
        await client.pause_queue("mail", force=True)
        run = await client.start_flow("welcome")
        await until(lambda: is_held("look_up"))
        await client.resume_queue("default")
        await until(lambda: is_held("send"))
        assert (await mail_of(client)).length == 1
        await client.resume_queue("mail")
        assert await result_of(client, run) == ["ann", "sent"]


async def test_a_data_directory_without_an_owner_lists_and_pauses_its_queues(tmp_path):
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())

    data = f"--data={tmp_path / 'data'}"
    await graft_queue("pause", "default", data)
    record = json.loads(await graft_queue("ls", "--json", data))
    assert (record["app"], record["paused"], record["workers"]) == ("site", True, 0)
