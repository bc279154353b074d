"""A released server rejects a plan whose features it would otherwise ignore."""

import pytest

from graft.errors import GraftError
from graft_dsl import compile_text
from tests.compatibility.releases import open_mixed_fleet

FLOW = 'graft = 1\nname = "new"\n[nodes.a]\nrun = "true"\n'
FEATURES = {"anomaly": '[on.anomaly]\nrun = "true"', "affinity": 'affinity.spread = "members"'}


@pytest.mark.slow
async def test_the_second_release_rejects_new_features(second, tmp_path):
    async with open_mixed_fleet(tmp_path, "a") as fleet:
        fleet.start("a", second)
        await fleet.all_live()
        async with fleet.client() as client:
            for name, text in FEATURES.items():
                plan = compile_text(FLOW + text, filename="flow.toml", base=tmp_path).plan
                with pytest.raises(GraftError, match=f"has no {name}"):
                    await client.start(plan, base=tmp_path)
