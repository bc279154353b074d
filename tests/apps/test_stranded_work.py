"""Work that cannot continue, or that would silently use the wrong code or files, is reported."""

import logging
import runpy
import secrets
import sqlite3
import sys
import threading
from contextlib import closing
from functools import partial, wraps

import pytest
import trio

import graft
from graft.apps import default_store, namesakes, problems, relay
from graft.client import Client
from graft.database import create_outbox
from graft.sdk.apps import search_locations
from graft.sdk.outbox import table
from graft.storage.owner_socket import short_path
from graft.use_cases.connections.location import LocationArguments
from tests.apps.harness import release_directory
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

TASK = """
from {app} import app

@app.task
def other() -> None: ...

@app.task
def {name}(ctx) -> str:
    assert not ctx.start_context
    return __name__
"""
FLOW = """
import graft
from {app} import app

@graft.task
def locate(ctx) -> str:
    assert not ctx.start_context
    return __name__

@app.flow
async def cleanup() -> str:
    {body}
"""
WAITING_TASKS = """
import graft
from graft.apps import problems

problems.POLL_SECONDS = 0.02
app = graft.App("site")

@app.task
def part() -> int:
    return 1

@app.task
def whole() -> int:
    return part.enqueue().result()
"""


@pytest.fixture(autouse=True)
def _short_polls(monkeypatch):
    monkeypatch.setattr(problems, "POLL_SECONDS", 0.02)
    monkeypatch.setattr(relay, "COUNT_SECONDS", 0)
    monkeypatch.setattr(default_store, "QUERY_SECONDS", DEFAULT_TIMEOUT_SECONDS)


def inbox(data, *kinds):
    async def read():
        with short_path(data) as path:
            async with Client(f"unix:{path}") as client:
                return [item for item in await client.inbox() if item.kind in kinds]

    return trio.run(read)


def new_app(data, **options):
    return graft.App("shop", data=data, release=secrets.token_hex(4), drain=0, **options)


# Tasks that wait for runs


def test_tasks_that_wait_in_every_slot_are_reported_until_one_is_free(shared_data, caplog):
    app = new_app(shared_data, max_steps=1)

    @app.task
    def inner() -> int:
        return 1

    @app.task
    async def outer() -> int:
        return await (await inner.aenqueue()).result()

    with app:
        run = outer.enqueue()
        until_sync(lambda: inbox(shared_data, "blocked_slots"))
        (item,) = inbox(shared_data, "blocked_slots")
        assert item.name == app.name
        assert "occupy every slot" in item.ask
        assert caplog.text.count("`outer` is waiting for other runs") == 1
        run.cancel()
        until_sync(lambda: not inbox(shared_data, "blocked_slots"))


@pytest.mark.release
def test_a_wait_in_a_child_process_is_reported_and_another_worker_ends_it(project):
    project.write("jobs.py", WAITING_TASKS)
    worker = project.worker("jobs:app", "--processes", "1")
    project.python("import jobs; jobs.whole.using(id='w').enqueue()")
    worker.see("`whole` is waiting for other runs")
    until_sync(lambda: inbox(project.data, "blocked_slots"))
    assert "site  all slots blocked" in project.graft("inbox")[1]
    project.worker("jobs:app")
    project.python("import graft; assert graft.get_run('w').result() == 1")
    until_sync(lambda: not inbox(project.data, "blocked_slots"))


# Namesakes


@pytest.mark.parametrize(
    "fate", ["stays", "loses the task", "imports the task", "is a stub", "is deleted", "is broken"]
)
def test_a_task_of_another_module_runs_only_if_it_has_moved(shared_data, tmp_path, monkeypatch, caplog, fate):
    suffix = secrets.token_hex(4)
    jobs, old, new = (name + suffix for name in ("jobs", "reports", "invoices"))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    (tmp_path / f"{jobs}.py").write_text(
        f"import graft\napp = graft.App('shop', data='{shared_data}', release='{jobs}')"
    )
    (tmp_path / f"{old}.py").write_text(TASK.format(app=jobs, name="cleanup"))
    (tmp_path / f"{new}.py").write_text(TASK.format(app=jobs, name="cleanup"))
    run = __import__(old).cleanup.enqueue()
    del sys.modules[old], sys.modules[jobs]

    if fate == "is deleted":
        (tmp_path / f"{old}.py").unlink()
    elif fate != "stays":
        edits = {
            "imports the task": f"from {new} import cleanup",
            "is a stub": f"from {jobs} import app\n@app.task\ndef cleanup() -> str: ...",
            "is broken": "1 / 0",
        }
        (tmp_path / f"{old}.py").write_text(edits.get(fate) or TASK.format(app=jobs, name="tidy"))
    with __import__(new).app:
        until_sync(lambda: inbox(shared_data, "unreplayable") or run.status() == "succeeded")
        if fate != "stays":
            assert run.status() == "succeeded"
            assert run.result() == new
            assert ("assumed to have moved" in caplog.text) == (fate == "is broken")
            return
        (item,) = inbox(shared_data, "unreplayable")
        assert old in item.ask
        assert new in item.ask
        run.cancel()


@pytest.mark.parametrize("fate", ["stays", "is a stub", "imports the flow"])
def test_a_flow_of_another_module_runs_only_if_it_has_moved(shared_data, tmp_path, monkeypatch, fate):
    suffix = secrets.token_hex(4)
    jobs, old, new = (name + suffix for name in ("jobs", "reports", "invoices"))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    (tmp_path / f"{jobs}.py").write_text(
        f"import graft\napp = graft.App('shop', data='{shared_data}', release='{jobs}')"
    )
    body = "return await locate()"
    (tmp_path / f"{old}.py").write_text(FLOW.format(app=jobs, body="..." if fate == "is a stub" else body))
    (tmp_path / f"{new}.py").write_text(FLOW.format(app=jobs, body=body))
    runs = [__import__(old).cleanup.enqueue() for _ in range(2)]
    del sys.modules[old], sys.modules[jobs]

    if fate == "imports the flow":
        (tmp_path / f"{old}.py").write_text(f"from {new} import cleanup")
    with __import__(new).app:
        if fate != "stays":
            assert [run.result() for run in runs] == [new, new]
            return
        item, *_ = until_sync(lambda: inbox(shared_data, "unreplayable"))
        assert f"the flow `cleanup` was enqueued from `{old}`" in item.ask
        for run in runs:
            run.cancel()


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("pass", True),
        ("'Resize an image.'", True),
        ("'Resize an image.'; ...", True),
        ("return", True),
        ("return None", True),
        ("return NotImplemented", True),
        ("raise NotImplementedError('only workers have it')", True),
        ("return 0", False),
        ("print(width)", False),
        ("print(width); raise ValueError", False),
    ],
)
@pytest.mark.parametrize("keyword", ["def", "async def"])
def test_a_stub_is_a_function_without_an_implementation(tmp_path, keyword, body, expected):
    (tmp_path / "stub.py").write_text(f"{keyword} resize(width):\n    {body}\n")
    function = runpy.run_path(str(tmp_path / "stub.py"))["resize"]
    assert namesakes.is_stub(function) == expected

    @wraps(function)
    def implemented_by_a_decorator(width):
        return width // 2

    assert not namesakes.is_stub(implemented_by_a_decorator)


# The default store


@pytest.mark.release
@pytest.mark.parametrize("is_chosen", [False, True])
def test_a_worker_reports_creating_a_default_store_and_leaving_runs_in_it(tmp_path, monkeypatch, caplog, is_chosen):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("GRAFT_DATA", raising=False)
    caplog.set_level(logging.INFO, "graft.app")
    app = new_app(tmp_path / ".graft" if is_chosen else None)

    @app.task
    def remind() -> None: ...

    try:
        with app:
            remind.enqueue().result()
        assert "unfinished" not in caplog.text
        with app:
            remind.using(delay="1d").enqueue()
    finally:
        release_directory(tmp_path / ".graft")
    assert caplog.text.count("starts with an empty store") == (not is_chosen)
    assert caplog.text.count("leaves 1 unfinished run") == (not is_chosen)


def test_a_subdirectory_uses_the_store_that_its_app_has(tmp_path, monkeypatch):
    monkeypatch.delenv("GRAFT_DATA", raising=False)
    monkeypatch.delenv("GRAFT_SERVER", raising=False)
    site = tmp_path.resolve() / "site"
    (site / "scripts").mkdir(parents=True)
    app = new_app(None)
    app._directory = site

    def store_in(directory):
        monkeypatch.chdir(directory)
        [searched] = search_locations(LocationArguments())
        assert searched.data == app.location.data
        return app.location.data

    assert store_in(site / "scripts") == str(site / "scripts/.graft")
    (site / ".graft").mkdir()
    assert store_in(site / "scripts") == str(site / ".graft")
    assert store_in(site.parent) == str(site.parent / ".graft")
    with monkeypatch.context() as patch:
        patch.setenv("GRAFT_DATA", "chosen")
        assert store_in(site / "scripts") == str(site / "scripts/chosen")
    (site / "scripts/.graft").mkdir()
    assert store_in(site / "scripts") == str(site / "scripts/.graft")


# Scratch directories


@graft.task
def export(ctx: graft.Context, pages: int) -> None:
    for page in range(pages):
        (ctx.scratch / f"{page}.csv").write_text("row")


@graft.task
def merge(ctx: graft.Context) -> int:
    return len(list(ctx.scratch.iterdir()))


@graft.task
def stamp(ctx: graft.Context) -> int:
    (ctx.scratch / "own").write_text("1")
    return int((ctx.scratch / "own").read_text())


@pytest.mark.parametrize(
    ("last", "is_replaced", "expected"), [("merge", True, None), ("merge", False, 2), ("stamp", True, 1)]
)
def test_a_step_parks_if_it_uses_the_scratch_files_of_another_worker(shared_data, last, is_replaced, expected):
    app = new_app(shared_data)

    @app.flow
    async def report(last: str) -> int:
        await export(2)
        graft.publish(is_exported=True)
        await graft.signal("go")
        return await (merge() if last == "merge" else stamp())

    with app:
        run = report.enqueue(last)
        until_sync(lambda: "is_exported" in run.state())
        if not is_replaced:
            run.signal("go")
            assert run.result() == expected
            return
    with app:
        run.signal("go")
        if expected:
            assert run.result() == expected
            return
        until_sync(lambda: any("lacks the files that earlier" in event.reason for event in run.events()))


# The outbox


class AlwaysInTransaction(sqlite3.Connection):
    """A connection like one with `autocommit=False`, which needs Python 3.12."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.execute("BEGIN")

    def commit(self):
        super().commit()
        self.execute("BEGIN")


@pytest.fixture
def connect(tmp_path):
    connect = partial(sqlite3.connect, tmp_path / "db", timeout=DEFAULT_TIMEOUT_SECONDS)
    with closing(connect()) as db:
        db.execute("PRAGMA journal_mode=WAL")
        create_outbox(db)
    return connect


def note(number: int) -> int:
    return number


def enqueue(connect, task, number, **options):
    with closing(connect()) as db, db:
        return task.using(connection=db, **options).enqueue(number)


def test_a_relay_without_autocommit_deletes_rows_while_callers_write(shared_data, connect, monkeypatch, caplog):
    app = new_app(shared_data, outbox=partial(connect, factory=AlwaysInTransaction))
    task = app.task(note)
    start = relay.Outbox._start
    batches = []

    def start_while_a_caller_commits(self, rows):
        batches.append([row.id for row in rows])
        if len(batches) == 1:
            enqueue(connect, task, 2)
        return start(self, rows)

    monkeypatch.setattr(relay.Outbox, "_start", start_while_a_caller_commits)
    with app:
        enqueue(connect, task, 1)
        until_sync(lambda: len(batches) == 2)
    assert batches == [[1], [2]]
    assert "cannot be relayed" not in caplog.text


@pytest.mark.release
def test_a_silent_relay_is_replaced(shared_data, connect, monkeypatch, caplog):
    monkeypatch.setattr(relay, "SILENT_SECONDS", 0.5)
    monkeypatch.setattr(relay, "WATCH_SECONDS", 0.1)
    may_hang = threading.Event()
    is_silent = threading.Event()
    test_ended = threading.Event()

    class GoesSilent(sqlite3.Connection):
        def cursor(self):
            if may_hang.is_set() and not is_silent.is_set():
                is_silent.set()
                test_ended.wait()
            return super().cursor()

    app = new_app(shared_data, outbox=partial(connect, factory=GoesSilent))
    task = app.task(note)
    try:
        with app:
            assert enqueue(connect, task, 1).result() == 1
            may_hang.set()
            until_sync(is_silent.is_set)
            assert enqueue(connect, task, 2).result() == 2
    finally:
        test_ended.set()
    assert "has made no progress" in caplog.text


@pytest.mark.release
def test_refused_rows_are_in_the_inbox_until_they_are_deleted(shared_data, connect):
    app = new_app(shared_data, outbox=connect)
    task = app.task(note)
    with app:
        task.using(id="taken").enqueue(1)
        enqueue(connect, task, 2, id="taken")
        until_sync(lambda: inbox(shared_data, "refused_rows"))
        (item,) = inbox(shared_data, "refused_rows")
        assert item.name == app.name
        assert "1 refused start;" in item.ask
        with closing(connect()) as db, db:
            db.execute(f"DELETE FROM {table.TABLE}")
        until_sync(lambda: not inbox(shared_data, "refused_rows"))
