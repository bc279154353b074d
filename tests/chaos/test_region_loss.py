"""A real cluster that loses its preferred region."""

import pytest

from tests.chaos.regions import START_SECONDS, open_regions
from tests.support.waiting import until

pytestmark = pytest.mark.slow
TIMEOUTS = {"election_timeout": "1s", "heartbeat": "200ms", "rpc_timeout": "500ms", "lease": "5s"}  # the defaults


@pytest.mark.release
async def test_cluster_survives_the_loss_that_it_reports(tmp_path):
    async def wait_for(leaders, *verdicts):
        async def matches():
            losses = (await client.regions()).losses
            leader = (await client.status()).leader
            return leader in leaders and tuple((loss.quorum, loss.blobs) for loss in losses) == verdicts

        await until(matches, START_SECONDS)

    safe, unsafe = ("survives", "survive"), ("lost", "at_risk")
    async with (
        open_regions(tmp_path, {"east": "a", "north": "b", "west": "c"}, leader_region="west", **TIMEOUTS) as regions,
        await regions.client_in("east", "a") as client,
    ):
        await wait_for({"c"}, safe, safe, safe)
        regions.kill("west")
        await wait_for({"a", "b"}, unsafe, unsafe, safe)
        regions.start("west")
        await wait_for({"c"}, safe, safe, safe)
        assert (await client.transfer("a")).text.endswith("until a voter in the preferred region west takes over")
