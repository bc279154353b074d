"""The refusal of a retry past a cleanup, and the choice of keys after a restore, in each interface."""

import importlib
import sys
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
import trio

import graft as library
from graft.api.operations import Request, Resolve
from graft.api.starts import Start
from graft.client import Client
from graft.engine.commands import FLOOR_VERSION, ForceFailover
from graft.errors import RunConflict
from graft.member.server import restore as restoring
from graft.raft.driver.bootstrap import version_at
from graft.storage.reader import open_reader
from graft.use_cases.flows.loading import compile_flow
from tests.cli import conftest as cli
from tests.support.servers import open_services
from tests.support.terminals import graft_process
from tests.support.web_api import open_api

graft, generous_limits, plain_environment = cli.graft, cli.generous_limits, cli.plain_environment  # fixtures

FLOWS = """\
from pathlib import Path

import graft
from graft import flow, task

@task
def note(text):
    with open("notes", "a") as file:
        print(text, file=file)

@task
def migrate():
    Path("fixed").stat()

@task
def key(ctx):
    return ctx.idempotency_key

@flow
async def maintenance():
    await note("acquire")
    try:
        await migrate()
    finally:
        await note("release")

@flow
async def newsletter():
    failure = None
    try:
        await migrate()
    except OSError as error:
        failure = error
    await note("bo")
    if failure:
        raise failure

@flow
async def account():
    async for request in graft.requests("deposit"):
        await request.reply(await key())

@flow(on_error="park")
async def divider():
    async for request in graft.requests("divide", int):
        await request.reply(1 / request.data)

@task(effect="once")
def pay():
    raise TimeoutError("no response")

@flow
async def checkout():
    await pay()

@flow
def checkout_dag():
    pay()

@flow
async def listener():
    await note(await graft.signal("go"))
"""
REFUSAL = "its cleanup (note-2) may have reversed a step that is kept (note)"
REPEATED = ["acquire", "release", "acquire", "release"]


@pytest.fixture(autouse=True)
def flows(tmp_path, monkeypatch):
    monkeypatch.setattr("graft.service.runs.POLL_SECONDS", 0.01)
    (tmp_path / "repaired.py").write_text(FLOWS)


def notes():
    return Path("notes").read_text().split()


def mend_the_code():
    Path("repaired.py").write_text(FLOWS.replace('Path("fixed").stat()', "pass"))


async def start(api, name, *run_ids):
    for run_id in run_ids:
        await api.service.start_run(Start(compile_flow(f"repaired.py:{name}").plan, {}, Path.cwd(), run_id))
        await api.engine.wait(run_id)


async def test_the_api_and_the_client_refuse_a_retry_past_a_cleanup(tmp_path):
    async with open_api(tmp_path) as api, open_services(api.engine) as address, Client(address) as client:
        await start(api, "maintenance", "r")
        assert REFUSAL in (await api.read("/runs/r/retry-preview"))["refusal"]
        refused = await api.post("/runs/r/retry", json={})
        assert refused.status_code == 409
        assert all(text in refused.text for text in (REFUSAL, "set `path`", "set `force`"))
        assert REFUSAL in str((await api.post_ok("/bulk/retry", run_ids=["r"])).json()["failed"])
        with pytest.raises(RunConflict, match="its cleanup"):
            await client.retry("r")
        for force in (
            lambda: client.retry("r", force=True),
            lambda: api.post_ok("/runs/r/retry", force=True),
            lambda: api.post_ok("/bulk/retry", run_ids=["r"], force=True),
        ):
            await force()
            await api.engine.wait("r")
    assert notes() == ["acquire", *["release"] * 4]


@pytest.mark.parametrize("name", ["checkout", "checkout_dag"])
async def test_the_preview_of_a_retry_keeps_a_confirmed_step(tmp_path, name):
    async with open_api(tmp_path) as api:
        await start(api, name, "r")
        await api.post_ok("/runs/r/cancel")
        await api.engine.wait("r")
        assert "pay" in (await api.read("/runs/r/retry-preview"))["rerun"]
        await api.service.submit(Resolve("r", "pay", "did"))
        preview = await api.read("/runs/r/retry-preview")
    assert "pay" not in preview["rerun"]
    assert (preview["kept"], preview["kept_count"]) == (["pay"], 1)


async def test_the_api_and_the_client_choose_keys(tmp_path):
    async with open_api(tmp_path) as api, open_services(api.engine) as address, Client(address) as client:
        await start(api, "account", "a", "b")
        host = api.engine.host
        await host.propose(ForceFailover(**host.stamp()))
        await api.service.submit(Request("a", "deposit", None, "1"))
        await api.post_ok("/runs/a/unpause")  # This ends its review.
        refused = await api.post("/runs/a/unpause", json={})
        assert "`POST /runs/a/choose-keys` with the `keys` new" in refused.text
        result = (await api.post_ok("/bulk/choose-keys", run_ids=["a", "b", "missing"], keys="old")).json()
        assert result["succeeded"] == ["a", "b"]
        assert not (await client.summary("a")).paused
        assert (await api.post("/runs/b/choose-keys", json={"keys": "new"})).status_code == 409
        await client.choose_keys("b", "new", force=True)
        await api.post_ok("/runs/b/choose-keys", keys="new")


@pytest.mark.release
async def test_one_command_unpauses_the_reviewed_runs_and_no_others(tmp_path):
    async with open_api(tmp_path) as api, open_services(api.engine) as address, Client(address) as client:
        await start(api, "listener", "a", "b", "held", "refunded")
        host = api.engine.host
        await host.propose(ForceFailover(**host.stamp()))
        await api.post_ok("/runs/held/unpause")
        await api.post_ok("/runs/held/pause")
        await api.post_ok("/runs/refunded/cancel")
        command = partial(graft_process, "unpause", "--reviewed", "--server", address, cwd=tmp_path)
        for expected in ("unpaused a\nunpaused b\n", "no run is paused for review\n"):
            assert tuple(await trio.to_thread.run_sync(command)) == (0, "", expected)
        assert [run.run_id for run in await client.live() if run.paused] == ["held"]


@pytest.mark.release
def test_the_commands_refuse_a_retry_or_an_upgrade_past_a_cleanup(graft):
    assert graft("run", "repaired.py:maintenance", "--id", "r").code == 1
    mend_the_code()
    upgrade = ("upgrade", "r", "--to", "repaired.py:maintenance")
    for command in (("retry", "r"), upgrade):
        refused = graft(*command)
        assert (refused.code, REFUSAL in refused.err) == (2, True)
    assert graft(*upgrade, "--from", "note").code == 0
    assert notes() == REPEATED


@pytest.mark.release
def test_the_commands_force_a_retry_or_an_upgrade(graft):
    assert graft("run", "repaired.py:maintenance", "--id", "r").code == graft("retry", "r", "--force").code == 1
    mend_the_code()
    assert graft("upgrade", "r", "--to", "repaired.py:maintenance", "--force").code == 0
    assert notes() == ["acquire", *["release"] * 3]


@pytest.mark.release
def test_the_preview_lists_the_later_steps_that_are_kept(graft):
    assert graft("run", "repaired.py:newsletter", "--id", "r").code == 1
    Path("fixed").touch()
    retried = graft("retry", "r")
    assert "keeps, if called again with equal arguments: note\n" in retried.err
    assert (retried.code, notes()) == (0, ["bo"])


@pytest.mark.release
def test_the_library_refuses_a_retry_and_reruns_from_a_step_with_the_current_code(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    sys.modules.pop("repaired", None)  # The commands of other tests import it from their directories.
    try:
        run = library.start(importlib.import_module("repaired").maintenance)
        with pytest.raises(library.RunFailed):
            run.result()
        with pytest.raises(RunConflict, match="its cleanup"):
            run.retry()
        run.retry(force=True)
        with pytest.raises(library.RunFailed):
            run.result()
        mend_the_code()
        run.retry("note")
        run.result()
    finally:
        library.shutdown()
        del sys.modules["repaired"]
    assert notes() == ["acquire", "release", "release", "acquire", "release"]


@pytest.mark.release
def test_a_new_request_after_a_restore_does_not_get_the_key_of_a_lost_one(graft, monkeypatch):
    assert graft("run", "repaired.py:account", "--id", "r").code == 3
    assert graft("backup", "b").code == 0
    assert graft("request", "r", "deposit").out == '"r:key"\n'
    assert "1 async run will pause" in graft("restore", "b", "new").err
    data = ("--data", "new")
    waiting = graft("request", "r", "deposit", "--id", "next", "--timeout", "1", *data)
    assert (waiting.code, "it is paused: see `graft inbox --data new`" in waiting.err) == (3, True)
    assert graft("unpause", *data).code == graft("unpause", "r", "--reviewed", *data).code == 2
    assert "start `graft serve --data new` first" in graft("unpause", "--reviewed", *data).err
    assert graft("resume", "r", *data).code == 3
    assert "graft choose-keys new r --data new" in graft("inbox", *data).out
    assert graft("choose-keys", "new", *data).code == 2
    assert "chose new keys for r" in graft("choose-keys", "new", "--all", *data).err
    assert "no run needs a choice" in graft("choose-keys", "old", "--all", *data).err
    assert graft("request", "r", "deposit", "--id", "next", *data).out.startswith('"r:key~r')

    read_header = restoring._read_header
    monkeypatch.setattr(restoring, "_read_header", lambda *arguments: read_header(*arguments) | {"version": 12})
    assert restoring.restore(Path("b"), Path("older")).protection.paused_runs == 1
    with closing(open_reader(Path("older"))) as store:
        assert version_at(store, store.applied()) == FLOOR_VERSION


@pytest.mark.release
def test_a_signal_after_a_restore_returns_with_the_choice(graft):
    assert graft("run", "repaired.py:listener", "--id", "r").code == 3
    assert graft("backup", "b").code == graft("restore", "b", "new").code == 0
    assert graft("resume", "r", "--data", "new").code == 3
    sent = graft("signal", "r", "go", "1", "--data", "new")
    assert (sent.code, "graft choose-keys old r --data new" in sent.err) == (3, True)
    assert graft("choose-keys", "old", "r", "--data", "new").code == graft("resume", "r", "--data", "new").code == 0
    assert notes() == ["1"]


@pytest.mark.slow
def test_commands_explain_that_a_request_has_parked_its_run(graft, monkeypatch):
    monkeypatch.setattr("graft.cli.commands.execution.approve.PARKED_POLL_SECONDS", 0.01)
    assert graft("run", "repaired.py:divider", "--id", "r").code == 3
    request = ("request", "r", "divide", "0", "--id", "zero", "--timeout")
    assert graft(*request, "0").code == graft(*request, "soon").code == 2
    assert graft(*request, "10ms").code == 3
    assert "parked" in graft("resume", "r").err
    assert "if you stop waiting, repeat it with --id zero" in graft(*request, "1s").err
    assert "the command that rejects it" in graft("reject", "r").err


WAITING_FLOW = """
@flow
async def review():
    await note("acquire")
    try:
        await graft.signal("merged")
    finally:
        await note("release")

@flow
async def order():
    await note("reserve").undo(note, "release")
    raise ValueError(await graft.signal("paid"))
"""


def test_the_retry_of_a_cancelled_run_is_refused_after_its_cleanup(graft):
    Path("waiting.py").write_text(FLOWS + WAITING_FLOW)
    assert graft("run", "waiting.py:review", "--id", "r").code == 3
    graft("cancel", "r")
    for option in ("--plan", "-q"):
        result = graft("retry", "r", option)
        assert (result.code, REFUSAL in result.err) == (2, True)


@pytest.mark.release
def test_a_retry_and_an_upgrade_name_the_messages_that_they_drop(graft):
    Path("waiting.py").write_text(FLOWS + WAITING_FLOW)
    assert graft("run", "waiting.py:order", "--id", "r").code == 3
    assert graft("signal", "r", "paid").code == 1
    Path("waiting.py").write_text(FLOWS + WAITING_FLOW.replace("raise ValueError", "return str"))
    for command in (["retry", "r", "--plan"], ["upgrade", "r", "--to", "waiting.py:order", "-q"]):
        assert "the retry drops the signal `paid`" in graft(*command).err
