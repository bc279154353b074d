"""Deployments together with replication, backups and garbage collection."""

import shutil
from pathlib import Path

import pytest
import trio
from attrs import evolve

from graft.api.deployed_flows import deployed_start, package_flow
from graft.errors import UsageError
from graft.member.server.restore import restore
from graft.plan.deployment import DeclaredSchedule
from graft.service.local import LocalService
from graft.service.maintenance.blob_collector import filter_referenced
from graft.service.queries.history import open_history
from graft.use_cases.connections.stored_runs import StoredRuns
from graft.use_cases.explanations.deployment_changes import read_source
from graft_dsl import compile_file
from tests.member.server.harness import Field
from tests.support.servers import open_engine
from tests.support.waiting import until


def flow_in(directory: Path, word):
    directory = directory / "src" / word
    directory.mkdir(parents=True)
    (directory / "word.txt").write_text(word)
    nodes = f"[nodes.{word}]\nrun = 'cat word.txt'\n[outputs]\nword = '${{ {word}.out }}'\n"
    (directory / "flow.toml").write_text(f"graft = 1\nname = 'f'\n{nodes}")
    return compile_file(directory / "flow.toml")


async def test_files_and_plans_are_retained_until_the_flow_is_removed(tmp_path):
    async with open_engine(tmp_path) as engine:
        service, hashes = LocalService(engine), frozenset()
        for word in ("one", "two"):
            request, contents = package_flow(flow_in(tmp_path, word))
            hashes |= set(contents.paths)
            await service.send_files(contents)
            await service.deploy(request)
            await engine.wait_end(await service.start_run(await deployed_start(service, "f", {}, word)))
        await service.remove(["one", "two"])
        await until(lambda: not engine.host.engine.state.removed)
        assert await filter_referenced(engine.host, hashes) == hashes
        assert len(engine.host.view.scan("plans")) == 2
        await service.remove_deployment("f")
        assert not await filter_referenced(engine.host, hashes)
        await until(lambda: not engine.host.view.scan("plans"))


async def test_rejected_deploys_store_nothing(tmp_path, monkeypatch):
    request, _ = package_flow(flow_in(tmp_path, "one"))
    huge = DeclaredSchedule("f", "@daily", params=("dict", (("const", "x"), ("const", "x" * 70_000))))
    async with open_engine(tmp_path) as engine:
        service = LocalService(engine)
        cases = {
            "no bundle": {},
            "not a file in a bundle": {"source": "flow.toml"},
            "the limit": {"schedules": (huge,)},
        }
        for message, fields in cases.items():
            with pytest.raises(UsageError, match=message):
                await service.deploy(evolve(request, **fields))
        assert not engine.host.view.scan("plans")


@pytest.mark.release
@pytest.mark.slow
async def test_concurrent_deploys_survive_the_loss_of_a_member_and_a_restore(tmp_path):
    field, versions = Field(tmp_path, "abc"), {}

    async def deploy_through(name):
        async with field.client(name) as client:
            versions[name] = await client.deploy_flow(flow_in(tmp_path, name))

    async with field.together("abc") as members:
        await until(lambda: all(member.has_joined for member in members.values()))
        async with trio.open_nursery() as nursery:
            for name in members:
                nursery.start_soon(deploy_through, name)
    assert sorted(versions.values()) == [1, 2, 3]
    shutil.rmtree(tmp_path / "src")
    async with field.together("bc"), field.client("b") as client:
        await client.activate_version("f", versions["a"])
        assert (await client.wait(await client.start_flow("f"))).outputs == {"word": "a"}
        with open(tmp_path / "backup", "wb") as file:  # noqa: ASYNC230 - a test
            await client.backup(file)
    assert restore(tmp_path / "backup", tmp_path / "new").missing == 0
    with open_history(tmp_path / "new") as history:
        reader = StoredRuns(str(tmp_path / "new"), history)
        for word, version in versions.items():
            assert (await read_source(reader, await reader.deployment("f", version), "word.txt")).text == word
