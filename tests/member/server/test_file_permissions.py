"""File modes between members, and run directories under `worker_user`."""

from pathlib import Path

import pytest
import trio

from graft_dsl import compile_file
from tests.member.server.harness import Field
from tests.support.waiting import until

FLOW = """
graft = 1
name = "modes"
outputs.o = "${ use.out }"
[nodes.build]
run = 'printf "#!/bin/sh\\necho %s\\n" "$PWD" | tee "$GRAFT_SCRATCH/copy" > tool; chmod 750 tool'
output = "file"
output_path = "tool"
resources.builder = 1
[nodes.use]
run = '"$T"; pwd; stat -c "%a %U" "$T"'
env.T = "${ build.out }"
output = "lines"
resources.user = 1
[nodes.edit]
python = "editing:edit"
"""
TASK = "def edit(ctx):\n    (ctx.scratch / 'x').touch()\n    open('flow.toml', 'a').close()"


async def run_flow(field):
    directory = field.base / "flow"
    directory.mkdir()
    (directory / "flow.toml").write_text(FLOW)
    (directory / "editing.py").write_text(TASK)
    async with field.client() as client:
        view = await client.wait(await client.start(compile_file(directory / "flow.toml").plan, bundle=directory))
    assert view.status == "succeeded", view.error
    return view.outputs["o"]


@pytest.mark.release
@pytest.mark.slow
async def test_a_program_built_on_one_member_runs_on_another(tmp_path):
    field, ready = Field(tmp_path, "ab"), []

    async def serve(name, device):
        async with field.open(name, ["a", "b"], **{"resources.devices": {device: 1}, "engine.lease": "30s"}):
            ready.append(name)
            await trio.sleep_forever()

    async def all_members_know_modes():
        return len(ready) == 2 and (await client.status()).cluster_version >= 11

    async with trio.open_nursery() as nursery, field.client() as client:
        nursery.start_soon(serve, "a", "builder")
        nursery.start_soon(serve, "b", "user")
        await until(all_members_know_modes)
        built_in, used_in, permissions = await run_flow(field)
        nursery.cancel_scope.cancel()
    assert Path(built_in).is_relative_to(tmp_path / "a")
    assert Path(used_in).is_relative_to(tmp_path / "b")
    assert permissions.startswith("750 ")


@pytest.mark.release
async def test_the_worker_user_can_write_to_the_directories_of_a_run(public_directory):
    field = Field(public_directory, "a")
    settings = {"resources.devices": {"builder": 1, "user": 1}, "resources.worker_user": "nobody"}
    async with field.open("a", ["a"], **settings, **{"engine.lease": "30s"}):
        assert (await run_flow(field))[-1] == "750 nobody"
        await until(lambda: not [*field.base.glob("a/bundles/*"), *field.base.glob("a/scratch/*")])
