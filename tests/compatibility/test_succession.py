"""A worker with a newer protocol replaces the previous release's daemon, or explains why it cannot."""

import os
from contextlib import closing

import pytest
import trio

import graft
from graft import __version__
from graft.namespaces import DEFAULT_NAMESPACE
from graft.use_cases.connections.stored_runs import query_workers
from graft.worker.hosts import app_wire
from tests.apps.harness import owner_of
from tests.compatibility.app_runs import EFFECTS, OUTCOMES, Shop
from tests.compatibility.async_histories import python_of
from tests.compatibility.releases import PREVIOUS_PROTOCOL, open_mixed_fleet
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

pytestmark = [pytest.mark.release, pytest.mark.unforked]

UPGRADE_MEMBERS = "upgrade Graft on the members first"
START_HELD = "import graft, shop; run = graft.start(shop.held, id='held')"
RAISE_PROTOCOL = """
from graft.worker.hosts import app_wire

released, check_version = app_wire.VERSION, app_wire.check_version
app_wire.VERSION += 1
app_wire.check_version = lambda offered: None if offered == released else check_version(offered)
"""


@pytest.fixture(autouse=True)
def newer_protocol(tmp_path, monkeypatch):
    """Give this tree's processes the next version of the protocol, unless they already have it."""
    if app_wire.VERSION == PREVIOUS_PROTOCOL:
        patches = tmp_path / "patches"
        patches.mkdir()
        (patches / "sitecustomize.py").write_text(RAISE_PROTOCOL)
        monkeypatch.setenv("PYTHONPATH", str(patches), prepend=os.pathsep)
        monkeypatch.syspath_prepend(patches)  # A fleet passes this path to its members.


@pytest.fixture
def shop(tmp_path):
    with closing(Shop(tmp_path / "shop")) as shop:
        yield shop
    assert "Traceback" not in shop.read(".graft/holder.log")


def workers_of(shop):
    return trio.run(query_workers, str(shop.data), DEFAULT_NAMESPACE)


def test_a_newer_worker_replaces_an_older_daemon_and_shares_the_work_with_its_workers(previous, shop):
    older = shop.released_worker(previous)
    daemon = owner_of(shop.data)
    shop.call(*python_of(previous), "-c", START_HELD)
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
    assert shop.drive(previous, "start", "enqueue", "finish") == OUTCOMES
    assert shop.effects() == EFFECTS
    assert len(shop.versions()) == 2


def test_an_older_daemon_that_has_only_a_caller_is_replaced(previous, shop):
    older = shop.released_worker(previous)
    daemon = owner_of(shop.data)
    shop.drive(previous, "start", "enqueue")
    wait = "import graft, sys; run = graft.get_run('mug'); print('waiting', file=sys.stderr); run.result()"
    caller = shop.spawn([*python_of(previous), "-c", wait])
    until_sync(lambda: "waiting\n" in shop.read("errors"))
    older.terminate()
    older.wait()
    for worker in [shop.start("worker", "shop:app") for _ in range(2)]:
        worker.see("working for")
    assert owner_of(shop.data) != daemon
    assert shop.drive(None, "finish") == OUTCOMES
    assert caller.wait() == 0


@pytest.mark.parametrize(
    ("command", "work"),
    [("run nap.toml --id nap", "the run nap"), ("schedule add nap.toml", "triggers of nap")],
)
def test_an_older_daemon_with_work_outside_apps_is_left_alone(command, work, previous, shop):
    shop.write("nap.toml", "graft = 1\nname = 'nap'\nnodes.nap.run = 'sleep 3600'\n[[schedules]]\ncron = '0 0 29 2 *'")
    shop.call(*previous, *command.split(), "--detach")
    daemon = owner_of(shop.data)
    code, _, errors = shop.graft("worker", "shop:app")
    assert code == 2
    assert work in errors
    assert f"process {daemon}" in errors
    assert owner_of(shop.data) == daemon


def test_a_newer_worker_leaves_an_older_program_that_owns_the_directory_alone(previous, shop):
    shop.spawn([*python_of(previous), "-c", f"{START_HELD}; import signal; signal.pause()"])
    owner = until_sync(lambda: owner_of(shop.data))
    code, _, errors = shop.graft("worker", "shop:app")
    assert code == 2
    assert UPGRADE_MEMBERS in errors
    assert owner_of(shop.data) == owner


async def test_a_newer_worker_asks_for_the_upgrade_of_an_older_server(previous, shop, tmp_path):
    async with open_mixed_fleet(tmp_path, "a", {"engine.lease": "60s"}) as fleet:
        fleet.start("a", previous)
        await fleet.all_live()
        server = fleet.processes["a"].address
        shop.released_worker(previous, GRAFT_SERVER=server)
        shop.drive(previous, "start", "enqueue", GRAFT_SERVER=server)
        code, _, errors = shop.graft("worker", "shop:app", GRAFT_SERVER=server)
        assert code == 2
        assert UPGRADE_MEMBERS in errors

        # That is enough: the upgrade need not be finalized.
        await fleet.shut_down("a")
        fleet.start("a")
        await fleet.all_live()
        shop.worker("shop:app", GRAFT_SERVER=server)
        assert shop.drive(None, "finish", GRAFT_SERVER=server) == OUTCOMES
        assert shop.effects() == EFFECTS
