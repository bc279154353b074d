"""Members of 0.6.0, which sends no compressed messages, can read them."""

import pytest

from graft.client import Start
from tests.compatibility.releases import V0_6_0, check_out, open_mixed_fleet
from tests.member.server.harness import FLOW
from tests.support.servers import plan_of
from tests.support.waiting import until

pytestmark = pytest.mark.release


async def test_previous_release_follows_a_leader_that_compresses(tmp_path):
    older = check_out(V0_6_0, tmp_path / "older")
    # Member b must stay the leader although a busy machine stalls it.
    settings = {"engine.election_timeout": "10s", "engine.lease": "60s"}
    async with open_mixed_fleet(tmp_path, settings=settings) as fleet:
        # Member b accepts the connection of a, and dials c.
        fleet.start("a", older)
        fleet.start("c", older)
        fleet.settings |= {"transport.compress_replication": "true", "transport.compress_above": 0}
        fleet.start("b")
        await fleet.all_live()
        async with fleet.client("b") as client:
            if await fleet.leader() != "b":
                await until(lambda: client.transfer("b"))
            plan = plan_of(FLOW.replace("echo", "true; " * 2000 + "echo"), tmp_path)
            await client.wait(await client.start_run(Start(plan, {"x": 1}, base=tmp_path)))
        assert {status.leader for status in (await fleet.settled()).values()} == {"b"}
