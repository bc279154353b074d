"""A cluster of the previous release is upgraded under load, while that release's workers stay attached."""

from contextlib import closing

import pytest

from graft.engine.commands import CLUSTER_VERSION
from tests.compatibility.releases import open_mixed_fleet
from tests.compatibility.test_rolling_upgrade import restart
from tests.support.traffic import Traffic
from tests.support.waiting import until

pytestmark = pytest.mark.release


async def test_older_workers_run_each_task_once_through_a_rolling_upgrade(previous, tmp_path):
    settings = {"engine.lease": "60s"}  # These workers would lose their steps if the machine stalled.
    async with open_mixed_fleet(tmp_path, settings=settings) as fleet, fleet.client() as client:
        for member in "abc":
            fleet.start(member, previous)
        await fleet.all_live()
        addresses = [process.address for process in fleet.processes.values()]
        with closing(Traffic(fleet, client)) as traffic:
            traffic.spawn_worker("first", addresses, previous)
            traffic.spawn_worker("second", addresses[::-1], previous)
            await traffic.wait_for_workers()
            async with traffic.flowing():
                await traffic.wait_for_progress()
                for member in "abc":
                    await restart(fleet, client, member)
                    await traffic.wait_for_progress()

                # A newer worker joins before the upgrade is finalized, and all three continue afterwards.
                traffic.spawn_worker("newer", addresses)
                await traffic.wait_for_progress()
                await until(client.raise_version)
                await traffic.wait_for_progress()
                await restart(fleet, client, "a")
                await traffic.wait_for_progress()
            await traffic.check()
        assert {status.cluster_version for status in (await fleet.settled()).values()} == {CLUSTER_VERSION}
