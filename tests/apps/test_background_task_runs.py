"""The runs of background tasks through releases, crashes and retention, and their starts by name.

The tests with the fixture `interface` run through `@app.task` and through Django's tasks framework.
"""

import inspect
import json
import re
import signal
import sqlite3
from contextlib import closing, nullcontext
from datetime import date
from functools import partial, wraps
from types import FunctionType, SimpleNamespace
from uuid import UUID

import httpx
import pytest
from msgspec.structs import replace

import graft
from graft import Retry
from graft.apps.outbox_check import check_outbox
from graft.engine.backlog import policy
from graft.errors import InvalidParams
from graft.sdk.database_drivers import adapt
from graft.sdk.outbox import table
from graft.service.maintenance.retention import Pruner
from graft.utilities.coroutines import run_sync
from tests.apps.attached import finished, result_of, step_of
from tests.apps.harness import kill_owner
from tests.apps.interfaces import AppTasks, DjangoTasks, open_cluster
from tests.support.waiting import until, until_sync
from tests.support.web_auth import bearer
from tests.support.web_cluster import web_cluster

DAY_MS = 86_400_000


app_with = AppTasks().app_with


async def original(to: int, subject: str = "old"):
    return subject


async def fails_once(context: graft.Context, to: int, subject: str = "new"):
    if context.attempt == 1:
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


@pytest.mark.matrix
@pytest.mark.parametrize("window", [0, 128])
async def test_a_backlog_gets_the_defaults_and_retries_of_the_next_release(tmp_path, monkeypatch, interface, window):
    monkeypatch.setattr(policy, "WINDOW", window)
    async with open_cluster(tmp_path, interface) as cluster:
        await cluster.register("r1", interface.app_with(original))
        runs = [await cluster.send(to=to) for to in range(3)]
        await until(lambda: window or cluster.host.engine.state.lanes)
        fixed = interface.app_with(fails_once, retry=RETRY)
        assert await cluster.check(fixed) == []
        await cluster.work("r2", fixed)
        assert [await cluster.result(run) for run in runs] == ["new"] * 3


async def test_a_manual_retry_gets_the_options_of_the_current_release(tmp_path, interface):
    async with open_cluster(tmp_path, interface) as cluster:
        await cluster.work("r1", interface.app_with(fails_once))
        run = await cluster.send(to=1)
        assert (await until(lambda: finished(cluster.client, run))).status == "failed"
        await cluster.work("r2", interface.app_with(fails_once, retry=RETRY))
        cluster.host.engine.state.evict_plans()
        await cluster.client.retry(run)
        assert await cluster.result(run) == "new"


async def renamed(to: int, title: str = ""):
    pass


async def retyped(to: list[int], subject: str):
    pass


async def extended(to: int, subject: str, sender: str):
    pass


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("function", "name", "problem"),
    [
        (renamed, "send", "unexpected keyword argument 'subject'"),
        (extended, "send", "missing a required argument: 'sender'"),
        (retyped, "send", "the parameter `to` of `retyped` has another type"),
        (original, "deliver", "this release (has no task `send`|cannot import the task `mail_release.send`)"),
    ],
)
async def test_a_release_that_cannot_take_a_run_parks_it_for_the_next(tmp_path, interface, function, name, problem):
    if function is retyped and isinstance(interface, DjangoTasks):
        pytest.skip("Django passes JSON as it is, whatever the annotation")
    entered = []
    async with open_cluster(tmp_path, interface) as cluster:
        await cluster.register("r1", interface.app_with(original))
        run = await cluster.send(to=1, subject="given")
        flawed = interface.app_with(function, name=name)
        (predicted,) = await cluster.check(flawed)
        assert re.search(problem, predicted)
        await cluster.work("r2", flawed, around_step=[lambda ctx: nullcontext(entered.append(ctx))])
        await until(cluster.client.inbox)
        assert (await step_of(cluster.client, run, interface.step)).error.title == predicted
        assert entered == []
        await cluster.work("r3", interface.app_with(fails_once, retry=RETRY))
        assert await cluster.result(run) == "given"


async def test_a_rollback_parks_only_the_runs_that_need_the_withdrawn_release(tmp_path, interface):
    async with open_cluster(tmp_path, interface) as cluster:
        old = interface.app_with(renamed)
        new = interface.app_with(original)
        await cluster.register("r2", new)
        plain = await cluster.send(to=1)
        needy = await cluster.send(to=1, subject="given")
        assert len(await cluster.check(old)) == 1
        worker = await cluster.work("r1", old)
        assert await cluster.result(plain) is None
        assert [item.run_id for item in await until(cluster.client.inbox)] == [needy]
        await worker.leave(1)
        await cluster.work("r2", new)
        assert await cluster.result(needy) == "given"


def imports_wrongly(to: int):
    from json import missing  # noqa: F401


def calls_wrongly(to: int):
    imports_wrongly(to, subject="unknown")


@pytest.mark.parametrize(("function", "error"), [(imports_wrongly, "ImportError"), (calls_wrongly, "TypeError")])
async def test_the_same_errors_from_the_body_of_a_task_fail_its_run(tmp_path, interface, function, error):
    async with open_cluster(tmp_path, interface) as cluster:
        await cluster.work("r1", interface.app_with(function))
        run = await cluster.send(to=1)
        view = await until(lambda: finished(cluster.client, run))
        assert (view.status, view.error.type) == ("failed", f"python.{error}")


def supply_sender(function):
    return wraps(function)(lambda *args, **kwargs: function(*args, sender="shop", **kwargs))


@supply_sender
def decorated(to: int, sender: str):
    return sender


async def test_a_decorator_may_supply_an_argument(tmp_path, interface):
    async with open_cluster(tmp_path, interface) as cluster:
        await cluster.work("r1", interface.app_with(decorated))
        assert await cluster.result(await cluster.send(to=1)) == "shop"


@supply_sender
def signed(to: int, sender: str):
    return sender


signed.__signature__ = inspect.signature(signed)


class Proxy:
    """A decorator that passes for its function, like those of wrapt."""

    __class__ = FunctionType

    def __init__(self, function):
        self._function = function

    def __getattr__(self, name):
        return getattr(self._function, name)

    def __call__(self, *args, **kwargs):
        return self._function(*args, sender="shop", **kwargs)


@pytest.mark.parametrize("interface", ["django_tasks", "django.tasks"], indirect=True)
async def test_a_decorator_of_a_django_task_may_claim_the_signature_of_its_function(tmp_path, interface):
    from graft.django.task_targets import describe_mismatch

    proxied = SimpleNamespace(func=Proxy(signed.__wrapped__), takes_context=False)
    assert describe_mismatch(proxied, (), {"to": 1}) == ""
    async with open_cluster(tmp_path, interface) as cluster:
        app = interface.app_with(signed)
        await cluster.register("r1", app)
        run = await cluster.send(to=1)
        assert await cluster.check(app) == []
        await cluster.work("r1", app)
        assert await cluster.result(run) == "shop"


@pytest.mark.parametrize(
    ("function", "name", "expected"),
    [(original, "send", 0), (renamed, "send", 1), (original, "deliver", table.BATCH_SIZE + 1)],
)
def test_the_check_covers_every_row_of_the_outbox(tmp_path, interface, function, name, expected):
    connect = partial(sqlite3.connect, tmp_path / "shop.db")
    recipient = table.Recipient("mail", "default")
    starts = [(recipient, {"to": 1})] * table.BATCH_SIZE
    starts += [(recipient, {"to": 1, "subject": "given"}), (table.Recipient("mail", "other"), {})]
    with closing(connect()) as connection:
        driver = adapt(connection, is_async=False, async_hint="")
        table.create_table(driver)
        for number, (owner, arguments) in enumerate(starts):
            payload = json.dumps({"params": interface.params(arguments)})
            run_sync(table.insert(driver, owner, table.Row(f"t{number}", interface.step, str(number), payload)))
        connection.execute("UPDATE graft_outbox SET retry_at = NULL WHERE id % 2")
        connection.commit()
    checks = check_outbox(connect, recipient, interface.app_with(function, name=name).flows)
    assert [int(check.run_id) for check in checks] == list(range(table.BATCH_SIZE + 1))
    assert [check.verdict for check in checks] == ["no_history"] * (len(checks) - expected) + [
        "incompatible"
    ] * expected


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
        with pytest.raises(InvalidParams, match="`key`: expected a UUID"):
            await cluster.send(day="2030-01-02", key="no UUID")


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
            await cluster.client.wait(await cluster.client.start_flow(name, {"to": 1}, run_id=name))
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
