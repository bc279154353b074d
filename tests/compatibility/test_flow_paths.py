"""Unnamed flows work with the members, clients and stored data of the last release without their paths."""

import pytest
import trio

from tests.compatibility.releases import open_mixed_fleet
from tests.support.forking import graft_command

FLOW = """
schedules = [{ cron = "0 3 * * *" }]
nodes.image = { run = "echo $$", cache = "1d" }
nodes.push = { value = "${ image.out }" }
outputs.image = "${ push.out }"
"""


@pytest.mark.slow
@pytest.mark.parametrize("member", ["none", "previous", "current"])
async def test_old_runs_and_entries_are_shared(previous, tmp_path, member):
    for service in ("api", "web"):
        (tmp_path / service).mkdir()
        (tmp_path / service / "flow.toml").write_text(FLOW)
    current = graft_command()
    async with open_mixed_fleet(tmp_path, "a") as fleet:
        flags = []
        if member != "none":
            fleet.start("a", previous if member == "previous" else None)
            await fleet.all_live()
            flags = fleet.flags()

        async def call(program, *arguments):
            return (await trio.run_process([*program, *arguments, *flags], cwd=tmp_path, capture_stdout=True)).stdout

        old = await call(previous, "run", "api", "--id", "old")
        assert await call(current, "run", "api", "--id", "old") == old
        assert await call(current, "run", "api", "--from", "push") == old
        assert await call(current, "run", "api") == old
        renewed = await call(current, "run", "api", "--no-cache")
        assert await call(current, "run", "api") == renewed != old
        assert await call(current, "run", "web") == (renewed if member == "previous" else old)
        await call(current, "schedule", "add", "api")
        await call(current, "deploy", "api")
        assert b"unchanged" in await call(current, "deploy", "api", "--dry-run")
        assert await call(previous if flags else current, "run", "flow")
