"""A recovery or a restore leaves a backlog on disk, and the review covers it all the same."""

import json
import shutil
import tracemalloc
from contextlib import closing
from functools import partial

import pytest
import trio
from attrs import evolve
from trio.testing import MockClock

from graft.api.live_runs import find_live
from graft.api.operations import ChooseKeys, Resolve, Unpause
from graft.api.run_query import IS_PAUSED, IS_SUSPECT
from graft.cli.options import recovery as recovery_options
from graft.engine.backlog.policy import Policy
from graft.engine.commands import CLUSTER_VERSION
from graft.engine.driver.state.view import StateView
from graft.errors import RunConflict, UsageError
from graft.member.embedded.engine import open_embedded
from graft.member.server import configuration
from graft.member.server.protection import Protection
from graft.member.server.recovery import recover
from graft.member.server.restore import restore
from graft.platform.wall_clock import now_ms
from graft.raft.driver.bootstrap import version_at
from graft.service.local import LocalService
from graft.storage.reader import open_reader
from graft.use_cases.cluster.backups import back_up_offline
from tests.cli.conftest import graft  # noqa: F401
from tests.engine.test_backlog import ASYNC, HOUR
from tests.engine.test_backlog_failover import ONCE
from tests.member.server.test_lifecycle import field  # noqa: F401
from tests.support.stored_backlogs import add_backlog
from tests.support.waiting import until

# ruff: noqa: F811

MONTH = 720 * HOUR


async def found_cluster(field):
    async with field.together("abc"), field.client("a") as client:

        async def has_raised_version():
            return (await client.status()).cluster_version == configuration.VERSION

        await until(has_raised_version)


def make_backup(tmp_path):
    """Back up three queued `once` tasks, two delayed ones and two async runs, which are all on disk."""

    async def create():
        async with open_embedded(tmp_path / "old"):
            pass

    trio.run(create)
    add_backlog(tmp_path / "old", ONCE, 3, "queued")
    add_backlog(tmp_path / "old", ONCE, 2, "delayed", delay_ms=MONTH)
    add_backlog(tmp_path / "old", evolve(ASYNC, name="order"), 2, "order")
    back_up_offline(tmp_path / "old", tmp_path / "backup", with_files=True)
    return tmp_path / "backup"


def count_shelved(directory):
    with closing(open_reader(directory)) as store:
        return len(list(StateView(store).shelved_runs()))


@pytest.mark.release
async def test_recovery_has_no_deadline_and_its_memory_does_not_grow_with_the_backlog(field, tmp_path):
    await found_cluster(field)

    def measure(count):
        directory = shutil.copytree(tmp_path / "a", tmp_path / str(count), ignore=shutil.ignore_patterns("socket"))
        add_backlog(directory, ONCE, count)
        clock = MockClock(rate=1)
        messages = []

        def stall(text):
            if not messages:
                clock.jump(3600)
            messages.append(text)

        tracemalloc.start()
        try:
            result = trio.run(partial(recover, directory, progress=stall), clock=clock)
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert result.protection == Protection(count, 0, 0, 0)
        assert messages[0].startswith("applying the log: entry ")
        assert count_shelved(directory) == count
        return peak

    await trio.to_thread.run_sync(measure, 1)  # This one pays for the imports.
    small = await trio.to_thread.run_sync(measure, 100)
    large = await trio.to_thread.run_sync(measure, 1100)
    assert large - small < 500 * 1000, "a woken run takes about 10 KiB"


async def test_recovery_spares_delayed_runs_only_if_the_stop_time_is_stated(field, tmp_path):
    await found_cluster(field)
    add_backlog(tmp_path / "a", ONCE, 2, delay_ms=MONTH)
    shutil.copytree(tmp_path / "a", tmp_path / "copy", ignore=shutil.ignore_patterns("socket"))
    with pytest.raises(UsageError, match="the old cluster was still running at"):
        await recover(tmp_path / "a", stopped_at=now_ms() - HOUR)
    assert (await recover(tmp_path / "a", stopped_at=now_ms())).protection.delayed_runs == 2
    assert (await recover(tmp_path / "copy")).protection.delayed_runs == 0
    assert count_shelved(tmp_path / "copy") == 2


def test_a_restored_backlog_is_listed_before_any_run_wakes(graft, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(recovery_options, "PROGRESS_SECONDS", 0)
    restored = graft("restore", str(make_backup(tmp_path)), "new")
    assert "restoring the state: " in restored.err
    assert "2 delayed runs cannot have started" in restored.err
    assert "5 unfinished runs: the remaining" in restored.err
    assert "paused 2 runs" in restored.err

    def records(*words):
        return [json.loads(line) for line in graft(*words, "--json", "--data", "new").out.splitlines()]

    assert sorted((item["run"], item["kind"]) for item in records("inbox")) == [
        *[(f"order{n}", "paused") for n in range(2)],
        *[(f"queued{n}", "doubt") for n in range(3)],
    ]
    entries, _, hint = graft("inbox", "--data", "new").out.partition("5 runs await the review")
    assert entries.count("\n  it may have started before the restore or forced failover\n") == 3
    assert "graft unpause --reviewed --data new" in hint
    assert "graft resolve --all --did-not --data new" in hint
    assert len(records("runs", "--where", "suspect")) == 5
    assert len(records("runs", "--live", "--where", "paused != ''")) == 2
    assert "may have started before the restore" in graft("show", "queued0", "--data", "new").out
    assert count_shelved(tmp_path / "new") == 7
    with closing(open_reader(tmp_path / "new")) as store:
        assert version_at(store, store.applied()) == CLUSTER_VERSION


def test_the_stop_time_of_a_restore_can_be_stated(graft, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    backup = str(make_backup(tmp_path))
    assert "the old cluster was still running at" in graft("restore", backup, "new", "--stopped-at", "1h").err
    monkeypatch.setenv("GRAFT_RESTORE_STOPPED_AT", "2999-01-01")
    assert "7 unfinished runs: the remaining" in graft("restore", backup, "new").err


async def test_the_requests_of_a_review_reach_runs_that_have_not_woken(tmp_path, monkeypatch):
    monkeypatch.setattr(Policy, "commands", lambda *_, **__: [])
    restore(await trio.to_thread.run_sync(make_backup, tmp_path), tmp_path / "new")
    async with open_embedded(tmp_path / "new") as engine:
        service = LocalService(engine, user="ann")

        async def find(where):
            return sorted(run.run_id for run in await find_live(service, where))

        assert await find(IS_PAUSED) == ["order0", "order1"]
        with pytest.raises(RunConflict, match="paused for review"):
            await service.submit(Resolve("order0", path="*", answer="did"))
        await service.submit(Unpause("order0"))
        await service.submit(ChooseKeys("order1", "old"))
        assert await find(IS_PAUSED) == ["order1"]

        await service.submit(Resolve("queued0", path="*", answer="did_not"))
        await service.submit(Resolve("queued1", path="*", answer="did"))
        await service.submit(Resolve("queued2", path="pay", answer="did"))
        with pytest.raises(RunConflict, match="has no uncertain step"):
            await service.submit(Resolve("delayed0", path="*", answer="did"))
        assert await find(IS_SUSPECT) == ["order0", "order1"]
        assert [(await service.summary(f"queued{n}")).status for n in range(3)] == ["running", "succeeded", "succeeded"]
        assert not [item for item in await service.inbox() if item.kind == "doubt"]
