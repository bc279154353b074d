"""An async run of 0.9.0 keeps its rules for files. They do not follow it, but it never parks for that."""

import pytest
import trio

from graft.api.json_records import walk_steps
from tests.compatibility.releases import V0_9_0, V0_10_0, open_mixed_fleet
from tests.support.forking import graft_command
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.release]

FLOW = """
import graft

@graft.task
def fetch(ctx: graft.Context) -> None:
    (ctx.scratch / "part").touch()

@graft.task
def count(ctx: graft.Context) -> int:
    return len(list(ctx.scratch.iterdir()))

@graft.flow
async def report() -> list[int]:
    await fetch()
    await graft.signal("upgraded")
    before = await count()
    await graft.signal("drained")
    return [before, await count()]
"""


async def test_an_async_run_finishes_through_the_upgrade_and_a_drain(program_of, tmp_path):
    (directory := tmp_path / "flow").mkdir()
    (directory / "flow.py").write_text(FLOW)
    old = program_of(V0_9_0)
    async with open_mixed_fleet(tmp_path) as fleet, fleet.client(patience_seconds=60) as client:

        async def start(program, run_id):
            server = ",".join(process.address for process in fleet.processes.values())
            command = [*program, "run", "flow.py", "--id", run_id, "--server", server]
            assert (await trio.run_process(command, cwd=directory, check=False)).returncode == 3

        async def finish(run_id):
            await client.signal(run_id, "upgraded")
            view = await client.wait(run_id)
            holder = next(step.member for step in walk_steps(view.steps) if step.path.startswith("fetch"))
            await client.drain(holder)
            await client.signal(run_id, "drained")
            view = await client.wait(run_id)
            await client.drain(holder, undo=True)
            return view

        for member in "abc":
            fleet.start(member, old)
        await fleet.all_live()
        await fleet.settled()
        await start(old, "old")
        for program in (program_of(V0_10_0), graft_command()):  # A rolling upgrade cannot skip a release.
            for member in "abc":
                await fleet.shut_down(member)
                fleet.start(member, program)
                await fleet.all_live()
            await fleet.settled()
            await until(client.raise_version)
        view = await finish("old")
        assert view.outputs == {"result": [1, 0]}
        assert "ran without" in view.warnings[0]
        await start(graft_command(), "new")
        view = await finish("new")
        assert (view.outputs, view.warnings) == ({"result": [1, 1]}, ())
