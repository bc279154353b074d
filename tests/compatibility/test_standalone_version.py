"""A standalone data directory gets the current rules as soon as it is opened for writing."""

from contextlib import closing

import pytest

from graft.engine.commands import CLUSTER_VERSION, RULES
from graft.member.embedded.engine import open_embedded
from graft.raft.driver.bootstrap import version_at
from graft.storage.reader import open_reader
from tests.compatibility.releases import CLUSTER_VERSIONS, unpack_fixture


async def test_opening_a_released_directory_raises_its_version(stored, tmp_path):
    unpack_fixture(stored, tmp_path)
    async with open_embedded(tmp_path / "standalone") as engine:
        assert (engine.host.driver.version, engine.host.engine.state.meta.rules) == (CLUSTER_VERSION, RULES)


@pytest.mark.parametrize("release", CLUSTER_VERSIONS)
def test_no_later_release_has_written_to_a_fixture(release, tmp_path):
    unpack_fixture(release, tmp_path)
    with closing(open_reader(tmp_path / "standalone")) as store:
        assert version_at(store, store.applied()) == CLUSTER_VERSIONS[release]
