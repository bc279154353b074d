"""Standby replication and planned failover, in one process."""

from __future__ import annotations

from contextlib import asynccontextmanager, closing

import pytest
import trio
from attrs import evolve

from graft.engine.commands import CLUSTER_VERSION
from graft.errors import UsageError
from graft.member.cluster import mirror, standby
from graft.member.cluster.failover import Done, Participant, Wait, next_action, summarize
from graft.member.cluster.lease_times import LeaseTimes
from graft.member.cluster.log_archiver import LogArchiver
from graft.service.maintenance import store_space
from graft.storage.blobs import BlobDirectory
from graft.worker.logs.store import LogStore
from tests.member.cluster.members import CONFIG, open_cluster
from tests.support.waiting import until

MAKE = "[nodes.make]\neffect = 'once'\nrun = '{}; echo $$ > made'\noutput = 'file'\noutput_path = 'made'\n"


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    for name in ("POLL_SECONDS", "RETRY_SECONDS"):
        monkeypatch.setattr(mirror, name, 0.05)
    for name, seconds in {"REPORT": 0.05, "STALE": 0.5, "CATCH_UP": 1, "REPLY": 0.5, "PROGRESS": 0}.items():
        monkeypatch.setattr(standby, f"{name}_SECONDS", seconds)


@asynccontextmanager
async def primary(base):
    """Open a cluster whose only voter is a, in the east."""
    times, config = LeaseTimes(lease=10, grace=1), evolve(CONFIG, election_timeout_seconds=2.0)
    async with open_cluster(base, "a", start=False, files=base / "files", times=times, config=config) as cluster:
        a = cluster["a"]
        a.capacity = evolve(a.capacity, region="east")
        await a.start(cluster.founders)
        await until(lambda: a.member.host.driver.version == CLUSTER_VERSION)
        await wait_registered(a)
        yield cluster


async def wait_registered(node):
    await until(lambda: getattr(node.member.host.engine.state.members.get(node.id), "region", ""))


async def add_standby(cluster):
    b = cluster.add("b")
    b.capacity = evolve(b.capacity, region="west")
    await b.start()
    await cluster["a"].member.changes.join("b", b.member.incarnation, "standby", "b:1")
    await wait_registered(b)
    await cluster.settled()
    return b


async def make_file(cluster, node):
    run_id = await cluster.start(MAKE.format("true"), node)
    assert (await cluster.end(node, run_id)).status == "succeeded"
    return run_id


async def advance(node, region, expected="complete", **options):
    async def is_reached():
        progress = await node.standbys.fail_over([region], **options)
        assert expected == "complete" or not progress.is_done
        return expected in progress.text

    await until(is_reached)


def files(node):
    return set(BlobDirectory(node.files).hashes())


def roles(node):
    return {peer.id: peer.role for peer in node.member.configuration.members}


async def test_cut_off_standby_reports_its_lag_and_catches_up_from_a_snapshot(tmp_path):
    async with primary(tmp_path) as cluster:
        a, b = cluster["a"], await add_standby(cluster)
        await make_file(cluster, a)
        await until(lambda: files(b) == files(a) and a.standbys.lags()["b"].missing_files == 0)
        cluster.network.isolate("b")
        cut_at = b.clock.monotonic()
        await make_file(cluster, a)
        await a.cut_log()
        await advance(a, "west", "b does not respond")
        assert roles(a) == {"a": "voter", "b": "standby"}
        assert b.clock.monotonic() - cut_at <= b.standbys.lags()["b"].seconds
        assert a.standbys.lags()["b"].seconds > 1
        assert a.standbys.lags()["b"].missing_files is None
        healed_at = b.clock.monotonic()
        cluster.network.heal()
        await until(lambda: b.clock.monotonic() - healed_at > b.standbys.lags()["b"].seconds)
        assert b.member.host.snapshots_installed
        assert len(files(b)) == 2


async def test_failover_drains_steps_survives_a_restart_and_can_be_reversed(tmp_path):
    async with primary(tmp_path) as cluster:
        a, b = cluster["a"], await add_standby(cluster)
        gate = trio.Path(tmp_path / "gate")
        run_id = await cluster.start(MAKE.format(f"until [ -e {gate} ]; do sleep 0.05; done"), b)
        await until(lambda: a.member.host.running)
        await advance(a, "west", "steps are still running on a")
        await gate.touch()
        assert (await cluster.end(b, run_id)).status == "succeeded"
        for node in (a, b):
            await node.kill()
            await node.restart()
        await cluster.leader()
        await advance(b, "west")
        assert roles(a) == {"a": "standby", "b": "voter"}
        await make_file(cluster, b)
        await advance(a, "east")
        assert roles(a) == {"a": "voter", "b": "standby"}
        assert len(files(a)) == len(files(b)) == 2


async def test_failover_waits_for_the_steps_and_logs_of_an_executor_in_the_old_region(tmp_path, monkeypatch):
    async with primary(tmp_path) as cluster:
        a, b, x = cluster["a"], await add_standby(cluster), cluster.add("x")
        x.capacity = evolve(x.capacity, region="east")
        await x.start()
        await a.member.changes.join("x", x.member.incarnation, "executor", "x:1")
        await wait_registered(x)
        await a.member.changes.drain("a")
        gate = trio.Path(tmp_path / "gate")
        await cluster.start(MAKE.format(f"until [ -e {gate} ]; do sleep 0.05; done"), a)
        await until(lambda: x.member.host.running)
        await advance(b, "west", "steps can still start on x")
        await b.member.changes.drain("x")
        await advance(b, "west", "steps are still running on x")
        flushed = trio.Path(tmp_path / "flushed")
        monkeypatch.setattr(x.standbys, "_flush_logs", flushed.exists)
        await gate.touch()
        await advance(b, "west", "step logs have not been replicated from x")
        await flushed.touch()
        await advance(b, "west")
        assert len(files(b)) == 1


async def test_failover_waits_for_a_standby_whose_region_is_not_known_yet(tmp_path):
    async with primary(tmp_path) as cluster:
        a = cluster["a"]
        await add_standby(cluster)
        await a.member.changes.join("c", 1, "standby", "c:1")
        await advance(a, "west", "still joining as a standby: c")
        assert roles(a)["a"] == "voter"


async def test_logs_are_not_flushed_until_those_from_before_a_restart_are(tmp_path):
    async with primary(tmp_path) as cluster, trio.open_nursery() as nursery:
        a, view = cluster["a"], cluster["a"].member.host.view
        run_id = await make_file(cluster, a)
        a.member.host.environment = evolve(a.member.host.environment, log_directory=tmp_path / "logs")
        with closing(LogStore(tmp_path / "logs").open_writer(run_id, "make", 1)) as log:
            log.note("hello")
        archiver = LogArchiver(a.member.host, replicate=None)  # short logs are stored inline
        assert not await archiver.flush()
        nursery.start_soon(archiver.run)
        await until(archiver.flush)
        assert view.log_chunks(view.run_no(run_id))
        nursery.cancel_scope.cancel()


async def test_the_logs_of_a_run_are_not_searched_before_it_has_had_a_slot(tmp_path, monkeypatch):
    searched = set()
    monkeypatch.setattr(LogStore, "sizes", lambda store, run_id: searched.add(run_id) or {})
    async with primary(tmp_path) as cluster:
        a = cluster["a"]
        a.member.host.environment = evolve(a.member.host.environment, log_directory=tmp_path / "logs")
        (tmp_path / "logs").mkdir()
        archiver = LogArchiver(a.member.host, replicate=None)
        await cluster.start("[nodes.a]\nrun = 'true'\nruns_on = { gpu = 'none' }\n", a, "queued")
        await cluster.end(a, await cluster.start("[nodes.a]\nrun = 'true'\n", a, "finished"))
        await archiver.flush()
    assert searched == {"finished"}


@pytest.mark.release
@pytest.mark.slow
async def test_busy_leader_hands_over_without_an_election_timeout(tmp_path, steady_clock):
    steady_clock.max_busy_seconds = 0.05
    times, config = LeaseTimes(lease=10, grace=1), evolve(CONFIG, election_timeout_seconds=3600.0)
    async with open_cluster(tmp_path, "a", files=tmp_path / "files", times=times, config=config) as cluster:
        a, run_ids = cluster["a"], []
        await until(lambda: a.member.host.driver.version == CLUSTER_VERSION)
        for id, role in zip("bcdef", ["voter"] * 2 + ["standby"] * 3, strict=True):
            node = cluster.add(id)
            node.capacity = evolve(node.capacity, region="east" if role == "voter" else "west")
            await node.start()
            await a.member.changes.join(id, node.member.incarnation, role, f"{id}:1")
            await wait_registered(node)

        async def load():
            while True:
                run_ids.append(await cluster.start("[nodes.nap]\nsleep = '1ms'\n", a))

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(load)
            await advance(cluster["b"], "west")
            nursery.cancel_scope.cancel()
        for id in "abc":
            await cluster[id].kill()
        leader = await cluster.leader()
        await leader.member.runs.fresh()
        assert {(await cluster.end(leader, run_id)).status for run_id in run_ids} == {"succeeded"}


@pytest.mark.parametrize("remedy", ["allow", "remove"])
async def test_lost_file_blocks_a_failover(tmp_path, remedy):
    async with primary(tmp_path) as cluster:
        a = cluster["a"]
        run_id = await make_file(cluster, a)
        BlobDirectory(a.files).remove(files(a), float("inf"))
        b = await add_standby(cluster)
        await advance(a, "west", "b cannot fetch or store some files (1,")
        assert b.standbys.lags()["b"] == standby.Lag(float("inf"), 1)
        assert roles(a)["b"] == "standby"
        if remedy == "remove":
            await a.member.runs.remove([run_id])
        await advance(a, "west", allow_missing_files=remedy == "allow")


async def test_full_standby_does_not_block_runs(tmp_path, monkeypatch):
    async with primary(tmp_path) as cluster:
        a, b = cluster["a"], await add_standby(cluster)
        full = store_space.SpaceReport(store_space.Level.PAUSING, "no space")
        monkeypatch.setattr(b.member.space, "_report", lambda usage: full)
        (warning,) = await until(a.member.space.warnings)
        assert warning.startswith("the store of b is full: no space; the other members continue")
        await make_file(cluster, a)


async def test_standby_that_lost_its_disk_does_not_return_as_a_voter(tmp_path):
    async with primary(tmp_path) as cluster:
        a = cluster["a"]
        await a.member.changes.join("b", 1, "standby", "b:1")
        await a.member.changes.join("b", 2, "voter", "b:1")
        assert roles(a)["b"] == "standby"
        assert a.member.host.engine.state.members["b"].standby
        await a.member.changes.remove("b")
        await until(lambda: "b" not in a.member.host.engine.state.members)


MEMBERS = [Participant("a", "voter", "east"), Participant("b", "voter", "north"), Participant("c", "standby", "west")]


@pytest.mark.parametrize("regions", [[], [""], ["wset"], ["west", "wset"], ["east"]])
def test_failover_requires_a_standby_region(regions):
    with pytest.raises(UsageError, match=r"no standby|is required"):
        next_action(regions, MEMBERS)


def test_naming_both_the_source_and_the_destination_is_rejected():
    with pytest.raises(UsageError, match="keep every voter in north"):
        next_action(["north", "west"], MEMBERS[1:])


def test_voters_in_named_regions_keep_their_votes():
    assert next_action(["east", "north"], MEMBERS) == Done()
    changes = next_action(["west", "north"], MEMBERS).changes
    assert [(change.op, change.id) for change in changes] == [("promote", "c"), ("demote", "a")]


def test_failover_waits_for_a_learner_that_would_vote_in_the_old_region():
    assert isinstance(next_action(["west"], [*MEMBERS, Participant("d", "learner", "east")]), Wait)


@pytest.mark.parametrize(
    ("old_region", "executor_region", "expected"),
    [("east", "east", Wait), ("east", "", Wait), ("", "north", Wait), ("east", "north", Done), ("", "west", Done)],
)
def test_only_executors_that_may_be_in_the_old_region_must_be_drained(old_region, executor_region, expected):
    members = [Participant("a", "standby", old_region), Participant("b", "voter", "west")]
    assert isinstance(next_action(["west"], [*members, Participant("x", "executor", executor_region)]), expected)


def test_summary_names_what_needs_attention():
    members = [
        Participant("a", "standby", "east"),
        Participant("b", "voter", "west"),
        Participant("x", "executor", "east", is_live=False),
        Participant("y", "executor", "west", is_drained=True),
    ]
    assert next_action(["west"], members) == Done()
    assert list(summarize(["west"], members, stranded_steps=2)) == [
        "failover complete: the voters are in west (b)",
        "down, so their latest step logs may not have been copied: x",
        "accepting no steps until `graft member drain --undo`: y",
        "steps that no available member can run: 2",
    ]
