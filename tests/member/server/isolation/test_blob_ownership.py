"""Jobs and clients obtain only the blobs that their namespace owns."""

import json
import os
from hashlib import sha256

import pytest

from graft.client import Client
from graft.errors import GraftError
from graft.plan.artifacts import stored_file
from graft_dsl import compile_file
from tests.member.server.harness import Field
from tests.support.plugins import install_plugins

HASH = sha256(b"private").hexdigest()
REFERENCE = json.dumps(stored_file("x", 7, HASH))


async def read(client):
    return b"".join([chunk async for chunk in client.file(HASH)])


@pytest.mark.slow
async def test_a_job_cannot_adopt_a_file_by_its_hash(tmp_path, monkeypatch):
    for path in install_plugins(tmp_path / "site").split(os.pathsep):
        monkeypatch.syspath_prepend(path)
    (flow := tmp_path / "flow").mkdir()
    (flow / "reference").write_text(REFERENCE)

    async def run(client, node):
        (flow / "flow.toml").write_text(f"[nodes.a]\nexecutor = 'hpc'\n{node}")
        return await client.wait(await client.start(compile_file(flow / "flow.toml").plan, bundle=flow))

    settings, address = {"engine.lease": "120s", "executors.hpc": {"type": "detached"}}, f"unix:{tmp_path}/a/socket"
    produce = "run = 'printf private > x'\nartifacts = ['x']"
    async with (
        Field(tmp_path, "a").open("a", ["a"], **settings),
        Client(address, namespace="one") as one,
        Client(address, namespace="two") as two,
    ):
        await run(one, produce)
        assert "namespace does not have" in str((await run(two, "run = 'cat reference'\noutput = 'json'")).error)
        with pytest.raises(GraftError, match="has no stored file"):
            await read(two)
        await run(two, produce)
        assert await read(one) == await read(two) == b"private"


@pytest.mark.slow
async def test_ownership_survives_the_loss_of_the_member_that_stored_the_file(tmp_path):
    (flow := tmp_path / "flow").mkdir()
    (flow / "flow.toml").write_text("[nodes.a]\nrun = 'printf private > x'\nartifacts = ['x']")
    field = Field(tmp_path, "abc")
    async with field.together("abc", **{"engine.lease": "120s", "resources.worker_user": str(os.geteuid())}):
        async with field.client(namespace="team") as team:
            view = await team.wait(await team.start(compile_file(flow / "flow.toml").plan, bundle=flow))
        field.scopes[lost := view.steps[0].member].cancel()
        for member in sorted(set("abc") - {lost}):
            async with field.client(member, namespace="team") as team, field.client(member) as default:
                assert (await team.summary(view.run_id)).status == "succeeded"
                assert await read(team) == b"private"
                with pytest.raises(GraftError, match="has no stored file"):
                    await read(default)
