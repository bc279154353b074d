"""Recovery of a cluster from one surviving member or from a backup."""

from __future__ import annotations

import shutil
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
import trio

from graft.engine.commands import CLUSTER_VERSION
from graft.errors import StorageError, StoreCorrupt, UsageError
from graft.member.embedded.engine import open_embedded
from graft.member.server.recovery import preview_recovery, recover
from graft.member.server.restore import Protection, restore
from graft.use_cases.cluster.server_process import root_cause
from graft.use_cases.connections.data_directory import has_owner
from graft_dsl import compile_text
from tests.member.server.harness import Field
from tests.member.server.test_forced_failover import assert_cannot_start
from tests.member.server.test_lifecycle import double, field  # noqa: F401
from tests.support.waiting import until

# ruff: noqa: F811

CHARGE = """
graft = 1
name = "pay"
nodes.go.wait = "signal"
nodes.charge = { run = "touch charged", effect = "once", needs = ["go"] }
"""


async def test_recovery_from_one_surviving_voter(field: Field, tmp_path: Path) -> None:
    with trio.fail_after(90):
        async with field.together("abc") as serving, field.client() as client:
            assert await double(client, tmp_path, 1) == 2
            before = serving["a"].identity.cluster
            runs = [run.run_id for run in await client.list()]
            with pytest.raises(StorageError, match="is held by process"):
                preview_recovery(tmp_path / "a")
        with pytest.raises(UsageError, match="there is no directory"):
            await recover(tmp_path / "nothing")
        (tmp_path / "empty").mkdir()
        with pytest.raises(UsageError, match="does not belong to a cluster"):
            await recover(tmp_path / "empty")
        outlook = preview_recovery(tmp_path / "a")
        assert (outlook.cluster, outlook.member, outlook.lost) == (before, "a", ("b", "c"))
        assert (outlook.runs, outlook.live_runs) == (1, 0)
        assert min(outlook.last, outlook.last_term) > 0
        recovered = await recover(tmp_path / "a")
        assert recovered.lost == ("b", "c")
        assert recovered.cluster != before
        assert len(recovered.cluster) == len(before)
        for again in (preview_recovery, lambda path: trio.from_thread.run(recover, path)):
            with pytest.raises(UsageError, match=rf"single-member cluster \({recovered.cluster}\); nothing to recover"):
                await trio.to_thread.run_sync(again, tmp_path / "a")
        async with field.open("a"), field.client("a") as client:
            assert [run.run_id for run in await client.list()] == runs
            assert (await client.status()).cluster_version == CLUSTER_VERSION  # stored data may need it
            assert await double(client, tmp_path, 2) == 4
            assert [member.id for member in await client.members()] == ["a"]


@pytest.mark.release
async def test_replaced_or_removed_member_exits_with_an_error(field: Field, tmp_path: Path) -> None:
    """Regression test: it waited forever for a leader that ignored it."""

    async def start_again() -> str:
        try:
            async with field.open("c"):
                raise AssertionError("it took part")
        except* UsageError as group:
            error = root_cause(group)
        assert isinstance(error, UsageError)
        assert "empty the data directory to rejoin" in str(error)
        return error.message

    with trio.fail_after(120):
        async with field.together("abc") as serving, field.client("a", "b") as client:
            await serving["c"].stop()
            field.scopes["c"].cancel()
            old = tmp_path / "old"
            await until(lambda: not has_owner(str(tmp_path / "c")))
            shutil.move(tmp_path / "c", old)
            async with field.open("c"):
                assert await double(client, tmp_path, 1) == 2
            shutil.rmtree(tmp_path / "c")
            shutil.copytree(old, tmp_path / "c", ignore=shutil.ignore_patterns("socket"))
            assert await start_again() == "c was replaced by another data directory; wipe this one"
            await client.remove_member("c")
            assert await start_again() == "c was removed from the cluster"


@pytest.mark.parametrize(
    ("voters", "is_current", "is_protected"),
    [
        ("abc", False, True),
        pytest.param("abc", True, False, marks=pytest.mark.release),
        pytest.param("ab", False, False, marks=pytest.mark.release),
    ],
)
async def test_once_steps_are_uncertain_if_entries_may_be_lost(field, tmp_path, voters, is_current, is_protected):
    async with field.together(voters), field.client("a") as client:
        run_id = await client.start(compile_text(CHARGE, filename="flow.toml", base=tmp_path).plan, {}, base=tmp_path)
        await client.get(run_id)  # the survivor has applied the start
    result = await recover(tmp_path / "a", is_current=is_current)
    assert result.protection == (Protection(1, 0, 0, 0) if is_protected else None)
    async with field.open("a"), field.client("a") as client:
        await client.signal(run_id, "go")
        async with aclosing(client.watch(run_id)) as events:
            async for event in events:
                if event.path == "charge" and event.what in ("uncertain", "succeeded"):
                    break
        assert [item.kind for item in await client.inbox()] == ["doubt"] * is_protected
    assert (tmp_path / "charged").exists() != is_protected


@pytest.mark.parametrize("step", ["save", "recover_quorum", "change_members"])
@pytest.mark.release
async def test_interrupted_recovery_cannot_cause_split_brain(
    field: Field, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """An interrupted recovery is complete, has had no effect, or can be repeated."""
    with trio.fail_after(90):
        async with field.together("abc") as serving, field.client() as client:
            assert await double(client, tmp_path, 1) == 2
            before = serving["a"].identity.cluster

        async def killed(*arguments: Any) -> None:
            raise KeyError("killed")

        def killed_here(*arguments: Any) -> None:
            raise KeyError("killed")

        with monkeypatch.context() as patch:
            if step == "save":
                patch.setattr("graft.member.server.recovery.save_identity", killed_here)
            else:
                patch.setattr(f"graft.raft.driver.driver.RaftDriver.{step}", killed)
            with pytest.RaisesGroup(KeyError, flatten_subgroups=True, allow_unwrapped=True):
                await recover(tmp_path / "a")
        if step == "save":
            with trio.move_on_after(2):
                async with field.open("a") as started:
                    assert started.identity.cluster != before
        else:
            await assert_cannot_start(field, "a", {}, "recovery of a was interrupted")
        recovered = await recover(tmp_path / "a")
        assert recovered.protection is not None
        assert recovered.cluster != before
        async with field.open("a") as started, field.client("a") as client:
            assert started.identity.cluster == recovered.cluster
            assert await double(client, tmp_path, 2) == 4


async def test_missing_member_json_is_reported(field: Field, tmp_path: Path) -> None:
    with trio.fail_after(60):
        async with field.together("abc"):
            pass
        (tmp_path / "a" / "member.json").unlink()
        with pytest.raises(StoreCorrupt, match=r"a/member\.json is missing") as caught:
            async with field.open("a"):
                pass
    assert "an empty data directory and join again" in str(caught.value.hint)


async def test_backup_restores_into_a_new_cluster(field: Field, tmp_path: Path) -> None:
    file = tmp_path / "backup"
    with trio.fail_after(60):
        async with field.open("a", "a"), field.client("a") as client:
            assert await double(client, tmp_path, 1) == 2
            runs = [run.run_id for run in await client.list()]
            with open(file, "wb") as target:  # noqa: ASYNC230 - a test
                await client.backup(target)
        restored = restore(file, tmp_path / "b")
        assert restored.runs == 1
        restore(file, tmp_path / "alone")
        async with open_embedded(tmp_path / "alone") as embedded:
            assert embedded.run_ids() == runs
            assert set(embedded.host.engine.state.members) == {"local"}
        async with field.open("b"), field.client("b") as client:
            assert [run.run_id for run in await client.list()] == runs
            assert (await client.status()).cluster_version == CLUSTER_VERSION  # stored data may need it
            assert await double(client, tmp_path, 2) == 4
