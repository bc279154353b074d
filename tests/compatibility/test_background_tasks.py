"""Background tasks, outbox rows, delayed runs and shelved runs pass between the releases and this tree."""

import json
from contextlib import closing

import pytest

import graft
from graft.worker.hosts import app_wire
from tests.apps.harness import kill_owner
from tests.compatibility.async_histories import python_of
from tests.compatibility.background_runs import SHELVED_RUNS, UNFINISHED_RUNS, Mailroom
from tests.compatibility.releases import (
    PREVIOUS_PROTOCOL,
    V0_5_0,
    open_mixed_fleet,
    releases_since,
    unpack_archive,
)
from tests.support.matrices import release_except
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

DISTANT = "is delayed until 2100-01-01 00:00:00 UTC"
RELAY_AND_COPY_ROW = """
import sqlite3, mailroom
with sqlite3.connect("mail.db") as db:
    run = mailroom.deliver.using(connection=db, id="once").enqueue(3)
    db.execute("CREATE TABLE copied AS SELECT * FROM graft_outbox")
assert run.result(60) == 9
"""
MIXES = [
    ("newer", "older", "older"),
    ("newer", "older", "newer"),
    ("newer", "newer", "older"),
    ("older", "older", "newer"),
]
if app_wire.VERSION == PREVIOUS_PROTOCOL:  # A worker refuses a server with an older protocol.
    MIXES.append(("older", "newer", "newer"))

each_release = pytest.mark.parametrize("release", release_except(releases_since(V0_5_0), in_ci=[0]))


@pytest.fixture
def mailroom(tmp_path):
    with closing(Mailroom(tmp_path / "mailroom")) as mailroom:
        yield mailroom
    assert "Traceback" not in mailroom.read(".graft/holder.log")


def unfinished_runs(mailroom, **variables):
    code, out, errors = mailroom.graft("runs", "--live", "--all", "--json", **variables)
    assert code == 0, errors
    return {run["run"]: run for run in map(json.loads, out.splitlines())}


@pytest.mark.parametrize("app_release", release_except(["r2", "r1"], in_ci=[0]))
@each_release
def test_a_stored_backlog_and_outbox_drain(release, app_release, mailroom):
    unpack_archive(f"{release}-background", mailroom.directory)
    assert mailroom.count_shelved() == SHELVED_RUNS
    assert mailroom.query("SELECT flow FROM graft_outbox ORDER BY id") == 3 * [("send",)] + 2 * [("parcel",)]
    runs = unfinished_runs(mailroom)
    assert len(runs) == UNFINISHED_RUNS
    assert runs["distant"]["reason"] == DISTANT
    assert runs["overdue"]["reason"].startswith("is delayed until")
    assert runs["queued"]["waiting"].endswith("serves the queue mail")
    assert runs["courier"]["awaited_run"] == "child"

    mailroom.worker("mailroom:app", MAILROOM_RELEASE=app_release)
    mailroom.wait_for_relay()
    runs = unfinished_runs(mailroom)
    assert [runs[name]["reason"] for name in ("distant", "distant-row")] == [DISTANT, DISTANT]
    mailroom.finish(None, MAILROOM_RELEASE=app_release)
    assert list(unfinished_runs(mailroom)) == ["archive"]
    assert until_sync(lambda: mailroom.queueing_of("row")) == (7, "acme")
    assert mailroom.queueing_of("deliver-149") == (1, "tenant-2")


@pytest.mark.release
@each_release
def test_a_row_that_the_release_relayed_but_did_not_delete_starts_no_second_run(release, program_of, mailroom):
    previous = program_of(release)
    older = mailroom.released_worker(previous)
    mailroom.call(*python_of(previous), "-c", RELAY_AND_COPY_ROW)
    mailroom.wait_for_relay()
    mailroom.call(*previous, "rm", "once")  # Now only the row's token shows that the run has existed.
    older.terminate()
    older.wait()
    kill_owner(mailroom.data)

    assert mailroom.query("SELECT run_id FROM copied") == [("once",)]
    mailroom.query("INSERT INTO graft_outbox SELECT * FROM copied")
    mailroom.worker("mailroom:app")
    mailroom.wait_for_relay()
    assert mailroom.graft("runs", "--all", "--json")[:2] == (0, "")
    assert [effect for effect, _ in mailroom.effects()] == ["deliver-3"]


@pytest.mark.parametrize(("server", "worker", "caller"), release_except(MIXES, in_ci=[0]))
async def test_a_server_a_worker_and_a_caller_have_any_mix_of_releases(
    server, worker, caller, previous, mailroom, tmp_path
):
    programs = {"older": previous, "newer": None}
    async with open_mixed_fleet(tmp_path, "a", {"engine.lease": "60s"}) as fleet:
        fleet.start("a", programs[server])
        await fleet.all_live()
        address = fleet.processes["a"].address
        if worker == "older":
            mailroom.released_worker(previous, GRAFT_SERVER=address)
        else:
            mailroom.worker("mailroom:app", GRAFT_SERVER=address)
        mailroom.drive(programs[caller], "start", "enqueue", GRAFT_SERVER=address)
        mailroom.finish(programs[caller], GRAFT_SERVER=address)
        assert list(unfinished_runs(mailroom, GRAFT_SERVER=address)) == ["archive"]
        assert {path == graft.__file__ for _, path in mailroom.effects()} == {worker == "newer"}
        assert "detached" not in mailroom.read("errors")
        assert "Traceback" not in fleet.log("a")
