"""A standalone data directory gets the current rules as soon as it is opened for writing."""

from graft.engine.commands import CLUSTER_VERSION, RULES
from graft.member.embedded.engine import open_embedded
from tests.compatibility.releases import unpack_fixture


async def test_opening_a_released_directory_raises_its_version(stored, tmp_path):
    unpack_fixture(stored, tmp_path)
    async with open_embedded(tmp_path / "standalone") as engine:
        assert (engine.host.driver.version, engine.host.engine.state.meta.rules) == (CLUSTER_VERSION, RULES)
