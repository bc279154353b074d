"""The runs of `@app.task` through releases, crashes and retention, and their starts by name."""

import signal
from contextlib import asynccontextmanager
from datetime import date
from uuid import UUID

import httpx
import pytest
import trio
from msgspec.structs import replace

import graft
from graft import Retry
from graft.apps.replay_check import check_app_runs
from graft.engine import invariants
from graft.engine.backlog import policy
from graft.errors import InvalidParams
from graft.service.maintenance.retention import Pruner
from tests.apps.attached import Workers, finished, open_standalone, result_of, step_of
from tests.apps.harness import kill_owner
from tests.support.waiting import until, until_sync
from tests.support.web_auth import bearer
from tests.support.web_cluster import web_cluster

DAY_MS = 86_400_000


def app_with(function, **options):
    app = graft.App("mail")
    app.task(**{"name": "send", **options})(function)
    return app


class Cluster:
    """A member, and the workers of several releases."""

    def __init__(self, member, directory, nursery):
        self.client = member.client
        self.host = member.engine.host
        self._member = member
        self._directory = directory
        self._nursery = nursery

    async def work(self, release, app, **options):
        workers = Workers(app, self._directory, self._nursery)
        return await workers.start(self._member.connect(), release=release, **options)

    async def register(self, release, app):
        await (await self.work(release, app)).leave(1)

    async def send(self, **params):
        return await self.client.start_flow("send", params)

    async def check(self, app):
        """Return the errors that `graft check --live` finds."""
        checks = await check_app_runs(app.guest(None), self.client, "default")
        return [check.error.title for check in checks if check.error]


@asynccontextmanager
async def open_cluster(directory):
    async with open_standalone(directory) as member, trio.open_nursery() as nursery:
        yield Cluster(member, directory, nursery)
        for invariant in invariants.INVARIANTS:
            invariant(member.engine.host.engine.state)
        nursery.cancel_scope.cancel()


async def original(to: int, subject: str = "old"):
    return subject


async def fails_once(ctx, to: int, subject: str = "new"):
    if ctx.attempt == 1:
        raise ValueError(subject)
    return subject


RETRY = Retry(2, initial="1ms")
BY_SUBJECT = {"key": graft.expression("params.subject")}


@pytest.mark.parametrize(
    ("old", "new", "window"),
    [
        ({}, {"resources": {"api": {"limit": 1}}, "uses": {"api": 1}, "total_timeout": "1h"}, 0),
        ({}, {"concurrency": BY_SUBJECT}, 128),
        ({"concurrency": BY_SUBJECT}, {"concurrency": {"limit": 1}, "priority": 3}, 0),
        ({"concurrency": BY_SUBJECT, "queue_timeout": "1h"}, {}, 128),
    ],
)
async def test_a_backlog_gets_the_function_defaults_and_options_of_the_next_release(
    tmp_path, monkeypatch, old, new, window
):
    monkeypatch.setattr(policy, "WINDOW", window)
    fixed = app_with(fails_once, retry=RETRY, queue="mail", **new)
    async with open_cluster(tmp_path) as cluster:
        await cluster.register("r1", app_with(original, **old))
        runs = [await cluster.send(to=to) for to in range(3)]
        await until(lambda: window or cluster.host.engine.state.lanes)
        assert await cluster.check(fixed) == []
        await cluster.work("r2", fixed, queues=("mail",))
        assert [await result_of(cluster.client, run) for run in runs] == ["new"] * 3


async def test_a_manual_retry_gets_the_options_of_the_current_release(tmp_path):
    async with open_cluster(tmp_path) as cluster:
        await cluster.work("r1", app_with(fails_once))
        run = await cluster.send(to=1)
        assert (await until(lambda: finished(cluster.client, run))).status == "failed"
        await cluster.work("r2", app_with(fails_once, retry=RETRY))
        cluster.host.engine.state.evict_plans()
        await cluster.client.retry(run)
        assert await result_of(cluster.client, run) == "new"


async def renamed(to: int, title: str = ""):
    pass


async def retyped(to: list[int], subject: str):
    pass


@pytest.mark.parametrize(
    ("function", "name", "problem"),
    [
        (renamed, "send", "unexpected keyword argument 'subject'"),
        (retyped, "send", "the parameter `to` of `retyped` has another type"),
        (original, "deliver", "this release has no task `send`"),
    ],
)
async def test_a_release_that_cannot_take_a_run_parks_it_for_the_next(tmp_path, function, name, problem):
    flawed = app_with(function, name=name)
    async with open_cluster(tmp_path) as cluster:
        await cluster.register("r1", app_with(original))
        run = await cluster.send(to=1, subject="given")
        (predicted,) = await cluster.check(flawed)
        assert problem in predicted
        await cluster.work("r2", flawed)
        await until(cluster.client.inbox)
        assert (await step_of(cluster.client, run, "send")).error.title == predicted
        await cluster.work("r3", app_with(fails_once, retry=RETRY))
        assert await result_of(cluster.client, run) == "given"


async def report(day: date, *rest, key: UUID | None = None, **further):
    return repr((day, rest, further))


async def test_a_start_by_name_converts_json_and_has_one_step(tmp_path):
    async with open_cluster(tmp_path) as cluster:
        await cluster.work("r1", app_with(report))
        run = await cluster.send(day="2030-01-02", star_args=[1], star_kwargs={"x": 2})
        assert await result_of(cluster.client, run) == repr((date(2030, 1, 2), (1,), {"x": 2}))
        assert [step.path for step in (await cluster.client.get(run)).steps] == ["send"]
        with pytest.raises(InvalidParams, match="`day` is missing"):
            await cluster.send()
        run = await cluster.send(day="2030-01-02", key="no UUID")
        assert "invalid param `key`" in (await until(lambda: finished(cluster.client, run))).error.title


async def test_a_schedule_starts_a_task(tmp_path):
    async with open_cluster(tmp_path) as cluster:
        await cluster.work("r1", app_with(original, schedules=[{"every": "1s", "params": {"to": 1}}]))
        cluster.host.start_schedules()
        runs = await until(lambda: list(cluster.host.view.heads()))
        assert await result_of(cluster.client, runs[-1].id) == "old"


async def test_successful_runs_are_kept_for_7_days_and_others_for_30(tmp_path, monkeypatch):
    app = app_with(original)
    app.task(fails_once)
    app.task(name="kept", retention={})(original)
    app.flow(renamed)
    async with open_cluster(tmp_path) as cluster:
        await cluster.work("r1", app)
        for name in app.flows:
            await cluster.client.wait(await cluster.client.start_flow(name, {"to": 1}))
        heads = cluster.host.view.heads

        async def names_after(days):
            aged = [replace(head, ended_wall=head.ended_wall - days * DAY_MS) for head in heads()]
            monkeypatch.setattr(cluster.host.view, "heads", lambda: aged)
            await Pruner(cluster.host).prune()
            return {head.name for head in heads()}

        assert await names_after(6) == set(app.flows)
        assert await names_after(8) == await names_after(29) == {"fails_once", "kept", "renamed"}
        assert await names_after(31) == {"kept", "renamed"}


@pytest.mark.release
def test_a_task_survives_a_crash_and_reads_as_a_run(project):
    project.write(
        "jobs.py",
        """
        import os, time
        from datetime import date
        import graft

        app = graft.App("mail")

        @app.task
        def send(day: date, subject: str = "Hello"):
            while os.environ.get("HANG"):
                open("started", "w").write("yes")
                time.sleep(1)
            return f"{subject} {day.year}"
        """,
    )
    project.python("import jobs; jobs.send.using(id='first').enqueue(jobs.date(2030, 1, 2), 'Hi')")
    worker = project.worker("jobs:app", HANG="1")
    until_sync(lambda: project.read("started"))
    worker.send(signal.SIGKILL)
    kill_owner(project.data)
    project.worker("jobs:app", "--processes", "1")
    assert "Hello 2031" in project.graft("run", "send", "--day", "2031-01-01")[1]
    assert project.python("import graft; print(graft.get_run('first').result())").stdout == "Hi 2030\n"
    assert "2030-01-02" in project.graft("show", "first")[1]
    assert "graft run send" in project.graft("run", "jobs.py:send")[2]


@pytest.mark.release
def test_a_request_starts_a_task(project):
    project.write("jobs.py", "import graft\napp = graft.App('mail')\n@app.task\ndef add(a: int, b=2): return a + b")
    with web_cluster(project.directory, "a") as cluster:
        project.worker("jobs:app", GRAFT_SERVER=cluster.servers)
        url = f"{cluster.urls['a']}/api/v1"
        with httpx.Client(base_url=url, headers=bearer(cluster.token), timeout=60, trust_env=False) as http:
            assert "`a` is missing" in http.post("/flows/add/runs", json={}).text
            http.post("/flows/add/runs", json={"run_id": "sum", "params": {"a": 1}}).raise_for_status()
        assert graft.get_run("sum", server=cluster.servers).result() == 3
