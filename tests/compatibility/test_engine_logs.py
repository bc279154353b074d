"""Members stop at different log indexes, so a new engine must apply old entries exactly as the old one did."""

import lzma

import msgspec
import pytest

from tests.compatibility.record_engine_logs import state_hash
from tests.compatibility.releases import FIXTURES, RELEASES, V0_2_0
from tests.support.matrices import release_unless


@pytest.mark.slow
@pytest.mark.parametrize("release", release_unless(RELEASES, lambda release: release not in (V0_2_0, *RELEASES[4:-2])))
def test_the_logs_of_a_release_replay_to_its_state_hashes(release):
    logs = msgspec.msgpack.decode(lzma.decompress((FIXTURES / f"{release}-engine-logs.xz").read_bytes()))
    assert len(logs) > 200
    assert [number for number, (commands, expected) in enumerate(logs) if state_hash(commands) != expected] == []
