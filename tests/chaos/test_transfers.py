"""Money that moves between runs on three real members, while the leader is killed."""

import shutil

import pytest

from graft.use_cases.flows.loading import compile_flow
from graft.values import Decoder
from tests.async_flows import bank
from tests.chaos.fleet import open_fleet
from tests.support.waiting import until

SECONDS = 300
TRANSFERS_PER_LEADER = 10


@pytest.mark.release
async def test_each_transfer_applies_once_when_the_leader_is_killed(tmp_path):
    code = tmp_path / "code"
    code.mkdir()
    shutil.copy(bank.__file__, code / "bank.py")
    plan = compile_flow(f"{code}/bank.py:bank_until_closed").plan

    async with open_fleet(tmp_path, "abc") as fleet, fleet.client(patience_seconds=SECONDS) as client:

        async def finished():
            return (await client.state("bank")).get("finished", 0)

        async def wait_for_more_transfers():
            goal = await finished() + TRANSFERS_PER_LEADER

            async def has_reached_goal():
                assert (await client.summary("bank")).status == "running"
                return await finished() >= goal

            await until(has_reached_goal, SECONDS)

        await fleet.all_live(seconds=SECONDS)
        await client.start(plan, {}, base=code, run_id="bank")

        # Until the signal, the bank starts a transfer whenever one ends, so some are in flight at the kill.
        await wait_for_more_transfers()
        leader = await fleet.leader(SECONDS)
        fleet.kill(leader)
        assert await fleet.leader(SECONDS) != leader
        fleet.start(leader)
        await wait_for_more_transfers()
        await client.signal("bank", "close")

        async def has_finished():
            return (await client.summary("bank")).status != "running"

        await until(has_finished, SECONDS)
        view = await client.get("bank")
        assert view.status == "succeeded", view.error
        flows = [run.name for run in await client.list() if run.run_id != "bank"]
        bank.audit(Decoder().decode(view.outputs["result"]), flows)
        await fleet.settled(SECONDS)
