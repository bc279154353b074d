"""The stored runs, workers, callers, daemon and server of the releases with apps, together with those of this tree.

A worker replaces or refuses only an engine with an older protocol, so those tests use 0.4.0.
"""

import signal
from contextlib import closing

import pytest
import trio

import graft
from graft import __version__
from graft.namespaces import DEFAULT_NAMESPACE
from graft.use_cases.connections.stored_runs import query_workers
from tests.apps.harness import owner_of
from tests.compatibility.app_runs import EFFECTS, OUTCOMES, Shop
from tests.compatibility.async_histories import python_of
from tests.compatibility.releases import (
    V0_4_0,
    VERSIONS,
    open_mixed_fleet,
    releases_since,
    unpack_archive,
)
from tests.support.matrices import release_except
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

pytestmark = pytest.mark.slow

START_HELD = "import graft, shop; run = graft.start(shop.held, id='held')"


@pytest.fixture
def shop(tmp_path):
    with closing(Shop(tmp_path / "shop")) as shop:
        yield shop
    assert "Traceback" not in shop.read(".graft/holder.log")


def workers_of(shop):
    return trio.run(query_workers, str(shop.data), DEFAULT_NAMESPACE)


@pytest.mark.parametrize("app_release", release_except(["r2", "r1"], in_ci=[0]))
@pytest.mark.parametrize("release", release_except(releases_since(V0_4_0), in_ci=[0]))
def test_the_stored_runs_of_an_app_continue(release, app_release, shop):
    unpack_archive(f"{release}-app", shop.directory)
    shop.worker("shop:app", SHOP_RELEASE=app_release)
    assert shop.drive(None, "finish", SHOP_RELEASE=app_release) == OUTCOMES
    assert shop.effects() == EFFECTS


@pytest.mark.parametrize("caller", release_except(["older", "newer"], in_ci=[0]))
@pytest.mark.parametrize("release", release_except(releases_since(V0_4_0), in_ci=[0]))
async def test_a_member_serves_an_older_worker(release, caller, program_of, shop, tmp_path):
    older = program_of(release)
    async with open_mixed_fleet(tmp_path, "a", {"engine.lease": "60s"}) as fleet:
        fleet.start("a")
        await fleet.all_live()
        server = fleet.processes["a"].address
        shop.released_worker(older, GRAFT_SERVER=server)
        program = older if caller == "older" else None
        assert shop.drive(program, "start", "enqueue", "finish", GRAFT_SERVER=server) == OUTCOMES
        assert shop.effects() == EFFECTS
        assert shop.versions() == {VERSIONS[release]}
        assert "detached" not in shop.read("errors")


@pytest.mark.release
@pytest.mark.parametrize("release", releases_since(V0_4_0))
def test_an_older_worker_continues_the_runs_of_a_newer_one(release, program_of, shop):
    older = program_of(release)
    newer = shop.worker("shop:app", SHOP_RELEASE="r2")
    shop.drive(None, "start", "enqueue", SHOP_RELEASE="r2")
    shop.released_worker(older)
    newer.send(signal.SIGTERM)
    newer.end()
    assert shop.drive(older, "finish") == OUTCOMES
    assert shop.effects() == EFFECTS


def test_a_newer_worker_replaces_an_older_daemon_and_shares_the_work_with_its_workers(fifth, shop):
    older = shop.released_worker(fifth)
    daemon = owner_of(shop.data)
    shop.call(*python_of(fifth), "-c", START_HELD)
    until_sync(shop.effects)

    newer = shop.start("worker", "shop:app")
    newer.see("replacing the daemon")
    until_sync(lambda: [worker for worker in workers_of(shop) if worker.is_leaving])
    shop.write("release", "")
    newer.see("working for")
    until_sync(lambda: {worker.pid for worker in workers_of(shop)} == {older.pid, newer.pid})
    assert owner_of(shop.data) != daemon

    # The `once` step has run to its end, and is not in doubt.
    assert graft.get_run("held", data=shop.data).result(DEFAULT_TIMEOUT_SECONDS) != __version__
    assert shop.effects() == ["hold"]

    shop.write("ledger", "")
    assert shop.drive(fifth, "start", "enqueue", "finish") == OUTCOMES
    assert shop.effects() == EFFECTS
    assert len(shop.versions()) == 2


@pytest.mark.release
def test_an_older_daemon_that_has_only_a_caller_is_replaced(fifth, shop):
    older = shop.released_worker(fifth)
    daemon = owner_of(shop.data)
    shop.drive(fifth, "start", "enqueue")
    wait = "import graft, sys; run = graft.get_run('mug'); print('waiting', file=sys.stderr); run.result()"
    caller = shop.spawn([*python_of(fifth), "-c", wait])
    until_sync(lambda: "waiting\n" in shop.read("errors"))
    older.terminate()
    older.wait()
    for worker in [shop.start("worker", "shop:app") for _ in range(2)]:
        worker.see("working for")
    assert owner_of(shop.data) != daemon
    assert shop.drive(None, "finish") == OUTCOMES
    assert caller.wait() == 0


@pytest.mark.release
@pytest.mark.parametrize(
    ("command", "work"),
    [("run nap.toml --id nap", "the run nap"), ("schedule add nap.toml", "triggers of nap")],
)
def test_an_older_daemon_with_work_outside_apps_is_left_alone(command, work, fifth, shop):
    shop.write("nap.toml", "graft = 1\nname = 'nap'\nnodes.nap.run = 'sleep 3600'\n[[schedules]]\ncron = '0 0 29 2 *'")
    shop.call(*fifth, *command.split(), "--detach")
    daemon = owner_of(shop.data)
    code, _, errors = shop.graft("worker", "shop:app")
    assert code == 2
    assert work in errors
    assert f"process {daemon}" in errors
    assert owner_of(shop.data) == daemon


@pytest.mark.release
def test_a_newer_worker_names_the_older_program_that_owns_the_directory(fifth, shop):
    shop.spawn([*python_of(fifth), "-c", f"{START_HELD}; import signal; signal.pause()"])
    owner = until_sync(lambda: owner_of(shop.data))
    code, _, errors = shop.graft("worker", "shop:app")
    assert code == 2
    assert f"is held by process {owner}" in errors
    assert "runs an older Graft" in errors


@pytest.mark.release
async def test_a_newer_worker_asks_for_the_upgrade_of_an_older_server(fifth, shop, tmp_path):
    async with open_mixed_fleet(tmp_path, "a", {"engine.lease": "60s"}) as fleet:
        fleet.start("a", fifth)
        await fleet.all_live()
        server = fleet.processes["a"].address
        shop.released_worker(fifth, GRAFT_SERVER=server)
        shop.drive(fifth, "start", "enqueue", GRAFT_SERVER=server)
        code, _, errors = shop.graft("worker", "shop:app", GRAFT_SERVER=server)
        assert code == 2
        assert "upgrade Graft on every server first" in errors

        # That is enough: the upgrade need not be finalized.
        await fleet.shut_down("a")
        fleet.start("a")
        await fleet.all_live()
        shop.worker("shop:app", GRAFT_SERVER=server)
        assert shop.drive(None, "finish", GRAFT_SERVER=server) == OUTCOMES
        assert shop.effects() == EFFECTS
