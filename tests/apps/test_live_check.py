"""`graft check MODULE:APP --live`, which replays an app's unfinished runs in the checking process."""

import json
import os
from contextlib import contextmanager, suppress
from functools import partial
from typing import Annotated

import pytest
import trio

import graft
from graft.apps.replay_check import check_app_runs
from graft.cli.read_session import stored_runs
from graft.client import Client
from graft.errors import UnknownFlow, UnknownRun
from graft.storage.owner_socket import short_path
from graft.storage.reader import open_reader
from graft.use_cases.connections.stored_runs import StoredRuns
from tests.apps.harness import release_directory
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

CALLS = []
TOKEN = "hunter2-hunter2"
LARGE = 3 << 20


def make_ship(needs_carrier):
    """Return the task `ship` with one of two signatures."""
    if needs_carrier:

        @graft.task
        async def ship(carrier: str) -> None:
            pass

    else:

        @graft.task
        async def ship() -> None:
            pass

    return ship


def make_app(data, release="v2", change=""):
    """Return a release of one app. `change` names its edit."""
    app = graft.App("shop", data=data, release=release)

    @app.around_step
    @contextmanager
    def record(ctx):
        CALLS.append(ctx)
        yield

    @graft.task
    async def refund(item: str) -> None:
        CALLS.append("refund")

    @graft.task
    async def pay_back(item: str) -> None:
        CALLS.append("pay_back")

    @graft.task
    async def charge(item: str) -> str:
        return item

    @graft.task
    async def export(token: str) -> str:
        return "x" * LARGE

    @graft.task
    async def alert() -> None:
        pass

    undo = pay_back if change.endswith("undo") else refund
    hook = None if change == "hook" else alert
    ship = make_ship(needs_carrier=change == "signature")

    @graft.flow
    async def pack(item: str) -> None:
        await charge(item.upper() if change == "sub-flow" else item)
        await graft.signal("packed")

    @app.flow
    async def order(item: str) -> None:
        if change == "io":
            os.system("true")  # noqa: ASYNC221
        if change.startswith("file"):
            (data.parent / "ledger").touch()
        if change == "patch" and graft.patched("fraud-check"):
            await charge("fraud")
        await charge(item + "!" if change == "arguments" else item).undo(undo, item=item)
        await pack(item)

    @app.flow(on={"failure": hook} if hook else {})
    async def report(token: Annotated[str, graft.Param(secret=True)]) -> None:
        if token != TOKEN:
            raise ValueError("the secret param has changed")
        data = await export(token)
        await charge(str(len(data)))
        await graft.sleep(7200 if change == "sleep" else 3600)

    if change != "removed":

        @app.flow(concurrency={"limit": 1})
        async def audit() -> None:
            await graft.signal("go")

    @app.flow
    def delivery():
        gate = graft.signal("go")
        (ship("dhl") if change == "signature" else ship()).after(gate)

    return app


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    """A data directory with waiting runs of the release `v1`, and no worker."""
    data = tmp_path_factory.mktemp("live") / "data"
    app = make_app(data, "v1")
    flows = app.flows
    try:
        with app:
            graft.start(flows["order"], {"item": "tea"}, id="order-1")
            graft.start(flows["order"], {"item": "jam"}, id="order-2")
            graft.start(flows["report"], {"token": TOKEN}, id="report")
            graft.start(flows["audit"], id="audit")
            graft.start(flows["audit"], id="audit-queued")
            graft.start(flows["delivery"], id="delivery")
            until_sync(partial(is_settled, data))
        yield data
    finally:
        release_directory(data)


def is_settled(data):
    async def paths(reader: StoredRuns, run_id):
        with suppress(UnknownRun):  # The daemon has not flushed its start yet.
            return {event.path for event in await reader.events(run_id) if event.what == "waiting"}
        return set()

    async def main():
        expected = {"order-1": "pack/packed", "order-2": "pack/packed", "report": "sleep", "audit": "go"}
        with stored_runs(str(data)) as reader:
            return all([path in await paths(reader, run_id) for run_id, path in expected.items()])

    return trio.run(main)


def check(data, change="", *, is_remote=False):
    """Return the verdicts by run id."""

    async def main():
        spec = make_app(data, change=change)._worker_spec(None, is_guarded=True)
        if is_remote:
            with short_path(data) as path:
                async with Client(f"unix:{path}") as client:
                    return await check_app_runs(spec, client)
        with stored_runs(str(data), DEFAULT_TIMEOUT_SECONDS) as reader:
            return await check_app_runs(spec, reader)

    return {verdict.run_id: verdict for verdict in trio.run(main)}


def problems(verdicts):
    return {run_id: (verdict.error.node, verdict.error.title) for run_id, verdict in verdicts.items() if verdict.error}


def log_length(data):
    store = open_reader(data)
    try:
        return store.bounds().last
    finally:
        store.close()


def test_a_client_replays_every_run_with_its_secrets_and_large_values(data):
    with make_app(data, "v1"):
        verdicts = check(data, is_remote=True)
    assert {run_id: verdict.verdict for run_id, verdict in verdicts.items()} == {
        "order-1": "replayed",
        "order-2": "replayed",
        "report": "replayed",
        "audit": "replayed",
        "audit-queued": "replayed",
        "delivery": "no_history",
    }


def test_a_directory_without_an_owner_is_only_read(data):
    release_directory(data)
    CALLS.clear()
    files = {path: path.stat().st_size for path in data.rglob("*")}
    entries = log_length(data)
    verdicts = check(data)
    assert (len(verdicts), problems(verdicts), CALLS) == (6, {}, [])
    assert log_length(data) == entries
    assert {path: path.stat().st_size for path in data.rglob("*")} == files


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("change", "run_ids", "path", "text"),
    [
        ("arguments", ["order-1", "order-2"], "flow", "does not match its history"),
        ("sub-flow", ["order-1", "order-2"], "pack/flow", "does not match its history"),
        ("io", ["order-1", "order-2"], "flow", "start a subprocess"),
        ("undo", ["order-1", "order-2"], "charge.undo", "no function `make_app.locals.refund`"),
        ("hook", ["report"], "on.failure", "no function `make_app.locals.alert`"),
        ("signature", ["delivery"], "ship", "requires `carrier`"),
        ("removed", ["audit", "audit-queued"], "flow", "no flow `audit`"),
    ],
)
def test_an_edit_that_would_park_runs_is_found(data, change, run_ids, path, text):
    found = problems(check(data, change))
    assert sorted(found) == run_ids
    for node, title in found.values():
        assert node == path
        assert text in title


@pytest.mark.parametrize(("change", "verdict"), [("file", "unchecked"), ("file and undo", "incompatible")])
def test_a_function_is_stopped_before_it_changes_a_file(data, change, verdict):
    assert check(data, change)["order-1"].verdict == verdict
    assert not (data.parent / "ledger").exists()


def test_a_history_is_read_in_pages(data, monkeypatch):
    monkeypatch.setattr("graft.engine.driver.activations.MAX_BATCH", 1)
    assert sorted(problems(check(data, "sub-flow"))) == ["order-1", "order-2"]


def test_a_changed_sleep_would_not_park_a_run(data):
    assert problems(check(data, "sleep")) == {}


def test_the_runs_that_need_an_old_branch_are_named(data):
    verdicts = check(data, "patch")
    assert problems(verdicts) == {}
    assert {run_id: verdict.old_branches for run_id, verdict in verdicts.items() if verdict.old_branches} == {
        "order-1": ("fraud-check",),
        "order-2": ("fraud-check",),
    }


def test_another_namespace_has_no_such_app(data):
    with stored_runs(str(data), namespace="other") as reader, pytest.raises(UnknownFlow, match="has never run"):
        trio.run(check_app_runs, make_app(data)._worker_spec(None), reader)


SHOP = """
import graft

print("importing")
app = graft.App("shop")

@graft.task
async def charge(item: str) -> str:
    return item

@app.flow
async def order(item: str) -> None:
    print("replaying")
    if graft.patched("{patch}"):
        pass
    await charge({argument})
    await graft.signal("go")
"""


@pytest.mark.slow
@pytest.mark.release
def test_the_command_reports_problems_and_old_branches(project):
    project.write("shop.py", SHOP.format(patch="first", argument="item"))
    code, out, err = project.graft("check", "shop:app", "--live")
    assert (code, out) == (2, "shop:app: order: ok, async flow\n")
    assert ".graft" in err
    assert not project.data.exists()

    project.worker("shop:app")
    for item in ("tea", "jam"):
        assert project.graft("run", "order", "--id", item, "--item", item)[0] == 3
    project.write("shop.py", SHOP.format(patch="second", argument="item[:3].replace('jam', 'ham')"))
    code, out, _ = project.graft("check", "shop:app", "--live")
    lines = out.splitlines()
    assert (code, lines[1]) == (1, "1 run cannot continue with this code: jam")
    assert lines[-2:] == [
        "1 run still needs the old branch of graft.patched('second')",
        "shop:app: 2 unfinished runs: 1 replayed, 1 cannot continue with this code",
    ]

    project.write("shop.py", SHOP.format(patch="second", argument="item"))
    code, out, _ = project.graft("check", "shop:app", "--live", "--json")
    report = json.loads(out)
    assert (code, report["counts"]["replayed"], report["old_branches"]) == (0, 2, {"second": 2})


SILENT_OUTBOX = """
import os, sqlite3, threading
import graft
from graft.apps import outbox_check

outbox_check.SILENCE_SECONDS = 0.05

class Silent(sqlite3.Connection):
    def cursor(self, *arguments):
        threading.Event().wait()

    execute = cursor

def connect():
    if os.environ["SILENT"] == "connect":
        threading.Event().wait()
    return sqlite3.connect(":memory:", factory=Silent)

app = graft.App("shop", outbox=connect if "SILENT" in os.environ else None)

@app.task
def send() -> None: ...
"""


@pytest.mark.slow
@pytest.mark.parametrize("stage", ["connect", "query"])
def test_the_command_warns_and_exits_if_the_database_of_the_outbox_is_silent(project, stage):
    project.write("shop.py", SILENT_OUTBOX)
    project.python("from shop import app\nwith app: pass")
    code, out, err = project.graft("check", "shop:app", "--live", SILENT=stage)
    assert (code, out.splitlines()[-1]) == (0, "shop:app: no unfinished runs")
    assert "the starts in the outbox were not checked" in err
    assert "did not respond within 0.05 s" in err


SIMULATED_OUTBOX = """
import os, sqlite3
import graft

PATH = os.environ["DATABASE_URL"].removeprefix("sqlite:///")
app = graft.App("shop", outbox=lambda: sqlite3.connect(PATH, timeout=60))

@app.task
def send() -> None: ...
"""


@pytest.mark.slow
def test_the_command_reads_the_real_outbox_of_an_app_with_simulated_services(project, tmp_path):
    database = {"DATABASE_URL": f"sqlite:///{tmp_path / 'site.db'}"}
    project.write("pyproject.toml", '[tool.graft.sim]\nservices = { DATABASE_URL = "postgresql" }\n')
    project.write("shop.py", SIMULATED_OUTBOX)
    project.python(
        f"import os; os.environ.update({database!r})\n"
        "from graft.database import create_outbox\n"
        "from shop import app, send\n"
        "with app: pass\n"
        "with app.outbox() as db: create_outbox(db); send.using(connection=db, id='stranded').enqueue()"
    )
    project.write("shop.py", SIMULATED_OUTBOX.replace("send", "deliver"))
    code, out, err = project.graft("check", "shop:app", "--live", **database)
    assert code == 1, err
    assert "stranded" in out
