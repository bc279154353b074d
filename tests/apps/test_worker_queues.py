"""Workers that serve only some queues."""

from contextlib import asynccontextmanager, nullcontext

import pytest
import trio

import graft
from graft.cli.render.apps import print_apps
from graft.cli.render.queues import print_named_queues
from graft.errors import InvalidFlow, UsageError
from graft.testing import play
from graft.web.routes.apps import list_stranded_work
from tests.apps.attached import finished, open_standalone, open_workers, result_of, step_of
from tests.support.waiting import until

app = graft.App("shop", queues=["default"])
gates = {}


@graft.task(queue="mail")
async def send(queue: str = "") -> str:
    if queue in gates:
        await gates[queue].wait()
    return queue


@graft.task
async def echo(**given: str) -> dict[str, str]:
    return given


@graft.task
async def recall() -> None: ...


@app.flow
async def awaited() -> list:
    return [await send(queue="own"), await echo(queue="own"), await send.using(queue="default", name="moved")()]


@app.flow
def planned():
    return [send(queue="own"), echo(queue="own"), send.using(queue="default", name="moved")()]


@app.flow
async def regretted() -> None:
    await send().undo(recall)
    raise ValueError


@asynccontextmanager
async def open_shop(directory):
    """Yield a member, a function that starts a worker for a queue, and the steps that have run with those queues."""
    ran = []
    async with open_standalone(directory) as member, open_workers(app, directory) as workers:

        async def serve(queue):
            def note(ctx):
                ran.append((ctx.step, queue))
                return nullcontext()

            return await workers.start(member.connect(), queues=(queue,), around_step=(note,))

        yield member, serve, ran


@pytest.mark.parametrize("flow", ["awaited", "planned"])
async def test_a_step_is_reported_until_a_worker_of_its_queue_runs_it(tmp_path, capsys, flow):
    async with open_shop(tmp_path) as (member, serve, ran):
        client = member.client
        await serve("default")
        run = await client.start_flow(flow)
        (item,) = await until(client.inbox)
        assert item.kind == "no_worker"
        assert "serves the queue mail; run `graft worker --queue mail`" in item.ask
        assert "serves the queue mail" in (await step_of(client, run, "send")).reason
        print_apps(await client.apps(), member.engine.workers("default"))
        status = capsys.readouterr().out
        assert "1 step without a worker: run `graft worker --queue mail`" in status
        assert "QUEUES" in status

        await serve("mail")
        assert await result_of(client, run) == ["own", {"queue": "own"}, ""]
        assert sorted(ran) == [("echo", "default"), ("moved", "default"), ("send", "mail")]
        assert (await client.apps())[0].releases[0].max_steps == 16


async def test_a_queue_that_only_an_earlier_release_serves_has_no_worker(tmp_path, capsys):
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect(), release="r1")
        await workers.start(member.connect(), release="r2", queues=("default",))
        await member.client.start_flow("planned")
        await until(member.client.inbox)
        remedy = "run `graft worker --queue mail` with the current release of shop"
        stranded = await list_stranded_work(member.client, "shop")
        assert [work.step for work in stranded.items] == ["send"]
        assert stranded.problem == f"shop has 1 step without a worker: {remedy}"
        queues = await member.client.named_queues()
        assert [(queue.name, queue.lacks_worker) for queue in queues] == [("default", False), ("mail", True)]
        print_named_queues(queues)
        assert capsys.readouterr().out.splitlines()[-1].endswith("no worker")


async def test_a_flow_and_an_undo_need_no_worker_of_the_default_queue(tmp_path):
    async with open_shop(tmp_path) as (member, serve, ran):
        await serve("mail")
        run = await member.client.start_flow("regretted")
        await until(lambda: finished(member.client, run))
        assert ran == [("send", "mail"), ("send.undo", "mail")]


async def test_the_worker_of_a_queue_reclaims_its_step(tmp_path, monkeypatch):
    monkeypatch.setitem(gates, "own", trio.Event())
    async with open_shop(tmp_path) as (member, serve, ran):
        await serve("mail")
        run = await member.client.start_flow("awaited")
        await until(lambda: ran)
        member.engine.apps._workers[0].close("the test has closed it")
        await serve("default")
        gates["own"].set()
        await result_of(member.client, run)
        assert ran.count(("send", "mail")) == 1


def test_undos_and_checks_follow_their_step_unless_they_have_a_queue():
    other = graft.App("other")

    @other.flow(defaults={"queue": "bulk"})
    def nightly():
        send.using(effect="once", check=recall)().undo(recall.using(queue="default"))
        echo().undo(recall)

    first, second = other._release_offer().flows[0].plan.root.nodes
    assert (first.queue, first.check.queue, first.undo.queue) == ("mail", "mail", "")
    assert (second.queue, second.undo.queue) == ("bulk", "bulk")


@pytest.mark.parametrize("queues", ["mail", [], [""], ["a,b"], [1], 3])
def test_invalid_queues_of_a_worker_are_refused(queues):
    with pytest.raises(UsageError, match="queue"):
        graft.App("shop", queues=queues)


def test_an_invalid_queue_of_a_step_is_refused():
    other = graft.App("other")

    @other.flow
    def nightly():
        send.using(queue="a b")()

    with pytest.raises(InvalidFlow, match="`queue` is invalid"):
        other._release_offer()


def test_a_simulation_serves_all_queues():
    assert play(awaited).status == "succeeded"


@pytest.mark.slow
def test_an_app_under_test_serves_all_queues():
    with app.testing():
        assert graft.run(awaited) == ["own", {"queue": "own"}, ""]


JOBS = """
import os
import graft

app = graft.App("shop", queues=["default"])

@app.task(queue="mail")
def send(queue: str) -> str:
    return f"{queue} {os.environ['ROLE']}"

@app.task
def other() -> str:
    return os.environ["ROLE"]
"""


@pytest.mark.release
def test_the_command_chooses_the_queues_of_its_child_processes(project):
    project.write("jobs.py", JOBS)
    project.worker("jobs:app", ROLE="web")
    project.worker("jobs:app", "--queue", "mail,sms", "--processes", "1", ROLE="mailer")
    done = project.python("from jobs import *; print(send.enqueue(queue='own').result(), other.enqueue().result())")
    assert done.stdout == "own mailer web\n"
