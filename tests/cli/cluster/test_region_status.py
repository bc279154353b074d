"""Regions in `graft status`."""

import json

from attrs import evolve

from graft.api.membership import RegionLoss, RegionReport
from graft.errors import Denied
from tests.cli.cluster.test_operator_commands import Cluster
from tests.support.background import background_server

EAST = RegionLoss("east", ("n1", "n3"), "lost", "at_risk", ("already down: n2",))
TABLE = """
REGION           MEMBERS  QUORUM IF LOST  BLOBS IF LOST
east, preferred  n1, n3   lost            at risk
west             n2       survives        survive
without east: already down: n2
"""


class RegionalCluster(Cluster):
    is_denied = False

    async def members(self, *, stale=False):
        return tuple(evolve(member, region="east") for member in await super().members())

    async def regions(self):
        if self.is_denied:
            raise Denied("a cluster-wide role is required")
        return RegionReport("east", (EAST, RegionLoss("west", ("n2",), "survives", "survive")))


def test_status_reports_region_losses_when_it_can(graft, tmp_path):
    cluster = RegionalCluster()
    with background_server(tmp_path / "server", membership=cluster) as address:
        command = ("status", "--server", address)
        assert graft(*command).out.endswith(TABLE)
        assert json.loads(graft(*command, "--json").out)["regions"]["losses"][0]["blobs"] == "at_risk"
        cluster.is_denied = True
        denied = graft(*command)
        assert (denied.code, "REGION" in denied.out) == (0, False)
        assert "region losses were not checked" in denied.err
        cluster.is_denied = cluster.has_quorum = False
        assert json.loads(graft(*command, "--json").out)["regions"] is None
