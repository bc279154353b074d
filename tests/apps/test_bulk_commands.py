"""The selection of an app's tasks by queue and error type, and the commands that repair many of them."""

import json

import pytest

import graft
from graft.api.run_query import RunQuery
from graft.service.maintenance import indexer
from graft.service.queries import search
from graft.use_cases.explanations.run_filter import parse_filter
from tests.apps.attached import finished, open_standalone, open_workers
from tests.support.waiting import until, until_sync

app = graft.App("crm")


@app.task(queue="crm")
async def sync(n: int) -> None:
    raise KeyError(n) if n else ValueError(n)


@app.task
async def plain() -> None:
    pass


@app.flow
async def onboard() -> None:
    await plain()


async def test_filters_know_the_queue(tmp_path, monkeypatch):
    monkeypatch.setattr(indexer, "MIN_RUNS", 0)
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        client = member.client
        await workers.start(member.connect())
        starts = {"a": ("sync", {"n": 0}), "b": ("sync", {"n": 1}), "c": ("plain", {}), "d": ("onboard", {})}
        for run_id, (name, params) in starts.items():
            await client.start_flow(name, params, run_id=run_id)
            await until(lambda run_id=run_id: finished(client, run_id))
        await until(lambda: member.engine.candidates.is_complete)

        async def find(where):
            return [run.run_id async for run in client.find(RunQuery(where=parse_filter(where)))]

        assert await find("queue == 'crm'") == ["b", "a"]
        assert await find("queue == 'crm' and error.type == 'python.KeyError'") == ["b"]
        assert await find("queue == 'default'") == ["c"]
        assert await find("queue == ''") == ["d"]
        after_missing_param = "params.absent == null and queue == 'crm'"
        assert await find(after_missing_param) == ["b", "a"]
        # An index of an earlier release has no term for the queue, so no search may need one.
        assert not search.RunFilter(RunQuery(where=parse_filter("queue == 'crm'"))).terms


SHOP = """
import os, graft
app = graft.App("shop")

@app.task(queue="crm")
def sync(n: int):
    with open("ledger", "a") as ledger:
        ledger.write(f"{n}\\n")
    if not os.path.exists("fixed"):
        raise KeyError("e_mail")

@app.task(effect="once", queue="payments")
def charge(n: int):
    with open("ledger", "a") as ledger:
        ledger.write(f"{n}\\n")

@app.task(effect="once", queue="billing")
def invoice() -> int:
    return 1
"""


def succeed(project, command):
    code, out, err = project.graft(*command.split())
    assert code == 0, err
    return out + err


def statuses(project, *filters):
    return [json.loads(line)["status"] for line in project.graft("runs", "--json", *filters)[1].splitlines()]


@pytest.mark.slow
def test_one_command_retries_the_failed_tasks_and_others_pause_the_waiting_ones(project):
    project.write("shop.py", SHOP)
    project.worker("shop:app", "--queue", "crm")
    project.python("import shop\nfor n in range(3): shop.sync.enqueue(n), shop.charge.enqueue(n)")
    until_sync(lambda: statuses(project, "--queue", "crm") == ["failed"] * 3)
    assert len(statuses(project, "--queue", "crm", "--queue", "payments")) == 6
    misspelled = succeed(project, "retry --queue cmr --error-type KeyError --yes")
    assert "`cmr`; did you mean `crm`?" in misspelled
    assert "`KeyError`; did you mean `python.KeyError`?" in misspelled
    project.write("fixed", "")
    assert "retried 3 of 3 runs" in succeed(project, "retry --flow sync --error-type python.KeyError --yes")
    until_sync(lambda: statuses(project, "--queue", "crm") == ["succeeded"] * 3)
    assert sorted(project.read("ledger").split()) == list("001122")

    assert "`graft queue pause crm`" in succeed(project, "pause --queue crm")
    assert "paused 3 of 3 runs" in succeed(project, "pause --queue payments --yes")
    assert len(statuses(project, "--where", "paused != ''")) == 3
    assert "unpaused 3 of 3 runs" in succeed(project, "unpause --all --yes")


@pytest.mark.release
def test_one_command_resolves_the_tasks_that_were_queued_at_a_restore(project):
    project.write("shop.py", SHOP)
    project.worker("shop:app", "--queue", "crm")
    project.python("import shop\nfor n in range(3): shop.charge.enqueue(n)")
    succeed(project, "backup all.backup")
    project.close()
    project.data.rename(project.directory / "old")
    succeed(project, "restore all.backup .graft")
    project.worker("shop:app")
    until_sync(lambda: statuses(project, "--waiting") == ["waiting"] * 3)

    preview = succeed(project, "resolve --flow charge --did-not")
    assert "nothing was resolved" in preview
    assert "their steps will run" in preview
    confirmed = succeed(project, "resolve --where params.n==0 --did --yes")
    assert "resolved 1 of 1 run, so their steps will count as succeeded without running" in confirmed
    assert "resolved 2 of 2 runs, so their steps will run" in succeed(project, "resolve --flow charge --did-not --yes")
    until_sync(lambda: statuses(project) == ["succeeded"] * 3)
    assert sorted(project.read("ledger").split()) == ["1", "2"]
    assert "no suspect runs" in succeed(project, "resolve --all --did-not --yes")


@pytest.mark.release
def test_a_review_names_the_paused_queues_and_the_command_for_a_task_that_needs_a_result(project):
    project.write("shop.py", SHOP)
    project.worker("shop:app", "--queue", "crm")
    project.python("import shop\nshop.invoice.enqueue()")
    succeed(project, "queue pause crm")
    succeed(project, "backup all.backup")
    project.close()
    project.data.rename(project.directory / "old")
    assert "resumed since: crm of shop in default" in succeed(project, "restore all.backup .graft")
    assert "crm" in succeed(project, "queue ls")
    project.worker("shop:app")
    assert "crm of shop in default; see `graft queue ls`" in succeed(project, "failover --resume")
    until_sync(lambda: statuses(project, "--waiting") == ["waiting"])

    code, _, err = project.graft("resolve", "--queue", "billing", "--did", "--yes")
    assert code == 1
    assert "stay suspect, so a later `graft resolve --all --did-not` would run" in err
    succeed(project, err.partition("use `graft ")[2].partition("`")[0].replace("JSON", "7"))
    assert statuses(project) == ["succeeded"]
