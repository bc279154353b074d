"""The stored runs of every release with apps, and the workers and callers of the previous one, with this tree."""

import signal
from contextlib import closing

import pytest

from tests.compatibility.app_runs import EFFECTS, OUTCOMES, Shop
from tests.compatibility.releases import (
    PREVIOUS,
    V0_4_0,
    VERSIONS,
    open_mixed_fleet,
    releases_since,
    unpack_archive,
)
from tests.support.matrices import release_except

pytestmark = pytest.mark.slow


@pytest.fixture
def shop(tmp_path):
    with closing(Shop(tmp_path / "shop")) as shop:
        yield shop
    assert "Traceback" not in shop.read(".graft/holder.log")


@pytest.mark.parametrize("app_release", release_except(["r2", "r1"], in_ci=[0]))
@pytest.mark.parametrize("release", release_except(releases_since(V0_4_0), in_ci=[0]))
def test_the_stored_runs_of_an_app_continue(release, app_release, shop):
    unpack_archive(f"{release}-app", shop.directory)
    shop.worker("shop:app", SHOP_RELEASE=app_release)
    assert shop.drive(None, "finish", SHOP_RELEASE=app_release) == OUTCOMES
    assert shop.effects() == EFFECTS


@pytest.mark.parametrize("caller", release_except(["older", "newer"], in_ci=[0]))
async def test_a_member_serves_an_older_worker(caller, previous, shop, tmp_path):
    async with open_mixed_fleet(tmp_path, "a", {"engine.lease": "60s"}) as fleet:
        fleet.start("a")
        await fleet.all_live()
        server = fleet.processes["a"].address
        shop.released_worker(previous, GRAFT_SERVER=server)
        program = previous if caller == "older" else None
        assert shop.drive(program, "start", "enqueue", "finish", GRAFT_SERVER=server) == OUTCOMES
        assert shop.effects() == EFFECTS
        assert shop.versions() == {VERSIONS[PREVIOUS]}
        assert "detached" not in shop.read("errors")


@pytest.mark.release
def test_an_older_worker_continues_the_runs_of_a_newer_one(previous, shop):
    newer = shop.worker("shop:app", SHOP_RELEASE="r2")
    shop.drive(None, "start", "enqueue", SHOP_RELEASE="r2")
    shop.released_worker(previous)
    newer.send(signal.SIGTERM)
    newer.end()
    assert shop.drive(previous, "finish") == OUTCOMES
    assert shop.effects() == EFFECTS
