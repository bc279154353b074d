"""The records of apps together with replication, garbage collection, quotas and backups."""

import json

import pytest
import trio

from graft.api import exit_codes
from graft.api.operations import Cancel
from graft.api.starts import Start
from graft.cli import main
from graft.member.server.restore import restore
from graft.plan import plan_hash
from graft.service.local import LocalService
from graft.service.maintenance.backup import back_up_directory
from graft.service.maintenance.namespace_usage import UsageMeter
from graft.storage.check import verify
from tests.apps.fake_workers import MAX_STEPS, FakeWorkers, order_plan
from tests.member.server.harness import Field, lazy_hosts, steady_members  # noqa: F401
from tests.support.servers import open_engine
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until


async def test_a_release_keeps_its_plan_and_counts_as_usage_without_a_deployment(tmp_path):
    async with open_engine(tmp_path) as engine:
        service = LocalService(engine, namespace="team")
        workers = FakeWorkers(engine, engine.host)
        plan = order_plan(f"doc = '{'x' * 5000}'")
        await workers.connect("A", plan, namespace="team")
        await workers.leave("A")
        await service.remove_deployment("order")

        # The plan of a removed run shows that the collection has happened.
        run_id = await service.start_run(Start(order_plan(), {}, "app:shop/A"))
        await service.submit(Cancel(run_id))
        await engine.wait_end(f"team^{run_id}")
        await service.remove([run_id])
        plans = await until(lambda: len(rows := engine.host.view.scan("plans")) < 2 and [rows])
        assert [key.hex() for key, _ in plans[0]] == [plan_hash(engine.confine(plan, "team"))]

        await until(lambda: engine.host.view.store.bounds().applied == engine.host.driver.applied)
        assert await UsageMeter(engine.host, "team").measure() > 5000
        assert await UsageMeter(engine.host, "default").measure() == 0


@pytest.mark.parametrize("is_current", [False, True])
async def test_a_restore_has_the_releases_but_not_their_workers(tmp_path, is_current):
    async with open_engine(tmp_path) as engine:
        workers = FakeWorkers(engine, engine.host)
        await workers.connect("A")
        await workers.connect("B")
        await LocalService(engine).start_run(Start(order_plan(), {}, "app:shop/B", "r"))
    assert not verify(tmp_path / "data").damages
    with open(tmp_path / "backup", "wb") as file:  # noqa: ASYNC230 - a test
        back_up_directory(tmp_path / "data", file)
    restore(tmp_path / "backup", tmp_path / "new/data", is_current=is_current)

    async with open_engine(tmp_path / "new") as engine:
        (app,) = engine.app_views()
        assert (app.current, bool(app.vacant_since)) == ("B", True)
        assert [(release.release, release.max_steps, release.live_runs) for release in app.releases] == [
            ("B", 0, 1),
            ("A", 0, 0),
        ]


@pytest.fixture
def abandoned(tmp_path):
    """Return a data directory whose owner has exited while a worker was running the run `r`."""

    async def connect():
        async with open_engine(tmp_path) as engine:
            await FakeWorkers(engine, engine.host).connect("A")
            await LocalService(engine).start_run(Start(order_plan(), {}, "app:shop/A", "r"))

    trio.run(connect)
    return str(tmp_path / "data")


def test_a_command_that_leaves_a_run_without_a_worker_names_the_remedy(abandoned, capsys):
    assert main(["run", "order", "--data", abandoned]) == exit_codes.WAITING
    text = "".join(capsys.readouterr())
    assert "no worker of the app shop, release A, is connected" in text
    assert "graft worker" in text
    assert "member" not in text


def test_a_run_in_a_directory_without_an_owner_waits_for_a_worker(abandoned, capsys):
    for command, text in (("explain", "waiting for a worker of its app"), ("show", "graft worker")):
        main([command, "r", "--data", abandoned])
        assert text in capsys.readouterr().out


def test_the_status_of_a_directory_without_an_owner_lists_its_apps(abandoned, capsys):
    assert main(["status", "--json", "--data", abandoned]) == exit_codes.UNREACHABLE
    output = capsys.readouterr()
    (app,) = json.loads(output.out.splitlines()[0])["apps"]
    assert (app["current"], app["releases"][0]["max_steps"], bool(app["vacant_since"])) == ("A", 0, True)
    assert "no process is serving" in output.out + output.err


@pytest.mark.release
@pytest.mark.slow
async def test_any_member_lists_the_workers_of_all(tmp_path):
    field = Field(tmp_path, "abc")
    async with field.together("abc") as processes, field.client("c", role="viewer") as client:
        await until(lambda: all(process.has_joined for process in processes.values()))
        for name in "ab":
            member = processes[name].member
            await FakeWorkers(member.runs, member.host).connect("A")
        (app,) = await client.apps()
        assert app.releases[0].max_steps == 2 * MAX_STEPS
        assert [worker.member for worker in await client.workers()] == ["a", "b"]

        # Any namespace can read the members and their metrics.
        async with field.client("a") as first:
            assert "shop" not in repr([await first.members(), await first.status()])
