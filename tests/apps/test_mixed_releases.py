"""Starters and workers whose release, or whose imports, differ from those of an app's other processes."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from attrs import evolve

import graft
from graft.api.starts import Start
from graft.errors import InvalidParams, RunConflict
from graft.service.triggers.firing import ActiveTrigger, Event
from tests.apps.attached import Workers, open_standalone, result_of
from tests.support.forking import graft_command
from tests.support.waiting import pause, until


@graft.task
async def report() -> None: ...


@graft.task
async def rest() -> None:
    await pause(0.05)


OLD_LIMITS = {"resources": {"bank": {"rate": "100/s"}}}
NEW_LIMITS = {
    "concurrency": {"limit": 1},
    "resources": {"bank": {"rate": "1/s"}},
    "on": {"success": {"python": report}},
}


async def without_params() -> None:
    await graft.signal("go")


async def with_note(note: str = "") -> None:
    await graft.signal("go")


async def with_tenant(tenant: str = "main") -> None:
    await graft.signal("go")


async def backup() -> str:
    await rest()
    return "saved"


def shop(release, function=without_params, *, has_backup=False, **options):
    app = graft.App("shop", release=release)
    app.flow(name="payout", **options)(function)
    if has_backup:
        app.flow(schedules=[{"cron": "0 0 29 2 *"}])(backup)
    return app


def start_of(app, params=None, flow=0):
    deploy = app._release_offer().flows[flow]
    return Start(deploy.plan, params or {}, deploy.base, retention=deploy.retention)


@asynccontextmanager
async def open_shop(directory):
    """Yield a client, the engine's state and a function that starts a worker."""
    async with open_standalone(directory) as member, trio.open_nursery() as nursery:

        async def work(app, **options):
            return await Workers(app, directory, nursery).start(member.connect(), **{"release": app.release, **options})

        yield member.client, member.engine.apps.host.engine.state, work
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("old_function", "new_function", "params", "is_registered"),
    [
        (without_params, without_params, {}, True),
        (without_params, without_params, {}, False),
        (without_params, with_note, {}, True),
        (with_note, without_params, {"note": "removed"}, True),
    ],
)
async def test_a_new_run_gets_the_limits_and_hooks_of_the_current_release(
    tmp_path, old_function, new_function, params, is_registered
):
    old = shop("v1", old_function, **OLD_LIMITS)
    async with open_shop(tmp_path) as (client, state, work):
        if is_registered:
            await work(old)
        await work(shop("v2", new_function, **NEW_LIMITS))
        for run_id in ("first", "second", "second"):
            await client.start_run(evolve(start_of(old, params), run_id=run_id))
        assert (await client.get("second")).status == "queued"
        assert [pool.count for pool in state.pools.values()] == [1]
        await client.signal("first", "go")
        await result_of(client, "first")
        assert (await client.wait("first~1")).status == "succeeded"


async def test_a_restarted_worker_of_an_old_release_leaves_the_pools_alone(tmp_path):
    async with open_shop(tmp_path) as (_, state, work):
        for app in (shop("v1", **OLD_LIMITS), shop("v2", **NEW_LIMITS), shop("v1", **OLD_LIMITS)):
            await work(app)
        assert [pool.count for pool in state.pools.values()] == [1]


async def test_a_key_can_read_a_param_that_the_starter_lacks_unless_it_may_be_a_renamed_one(tmp_path):
    async with open_shop(tmp_path) as (client, _, work):
        await work(shop("v2", with_tenant, concurrency={"key": graft.expression("params.tenant")}))
        await client.start_run(start_of(shop("v1")))
        second = await client.start_run(start_of(shop("v1")))
        assert (await client.get(second)).status == "queued"
        with pytest.raises(InvalidParams, match="or a hook needs `tenant`"):
            await client.start_run(start_of(shop("v1", with_note), {"note": "other"}))


async def test_a_run_that_waits_for_the_first_worker_of_its_starters_release_keeps_its_plan(tmp_path):
    async with open_shop(tmp_path) as (client, state, work):
        await (await work(shop("v1"))).leave(0)
        await until(lambda: state.apps["shop"].vacant_since)
        start = start_of(shop("v2", **NEW_LIMITS))
        assert (await client.get(await client.start_run(start))).plan == start.plan


async def test_a_worker_with_fewer_imports_removes_no_schedule_and_gets_only_its_flows(tmp_path):
    complete = shop("v1", has_backup=True)
    async with open_shop(tmp_path) as (client, state, work):
        worker = await work(complete, max_steps=1)
        await work(shop("v1"))
        assert list(state.schedules) == ["backup"]
        assert not state.schedules["backup"].paused
        run_ids = [await client.start_run(start_of(complete, flow=1)) for _ in range(5)]
        assert [await result_of(client, run_id) for run_id in run_ids] == ["saved"] * 5

        await worker.leave(0)
        run_id = await client.start_run(start_of(complete, flow=1))
        await until(partial(has_reason, client, run_id, "has imported the flow backup"))
        assert "no connected worker declares it" in state.schedules["backup"].paused
        await work(complete)
        assert await result_of(client, run_id) == "saved"
        assert not state.schedules["backup"].paused


async def test_resume_says_that_an_undeclared_schedule_stays_paused(tmp_path):
    async with open_standalone(tmp_path) as member, trio.open_nursery() as nursery:
        worker = await Workers(shop("v1", has_backup=True), tmp_path, nursery).start(member.connect(), release="v1")
        await Workers(shop("v1"), tmp_path, nursery).start(member.connect(), release="v1")
        await worker.leave(0)
        await until(lambda: member.engine.apps.host.engine.state.schedules["backup"].paused)
        command = [*graft_command(), "schedule", "resume", "backup", "--server", member.address]
        done = await trio.run_process(command, capture_stderr=True, check=False)
        assert b"backup is still paused because no connected worker declares it" in done.stderr
        assert done.returncode == 2
        with pytest.raises(RunConflict, match="backup is still paused"):
            await member.client.pause_schedule("backup", undo=True)
        nursery.cancel_scope.cancel()


async def test_a_trigger_waits_while_the_workers_have_its_flow_but_do_not_declare_it(tmp_path):
    def importer(**options):
        app = shop("v1")
        app.flow(**options)(backup)
        return app

    async def fire(event_id):
        return await ActiveTrigger(host, "backup:file").fire(Event(event_id, event_id, {}))

    declaring = importer(triggers=[{"file": str(tmp_path / "*.csv")}])
    async with open_standalone(tmp_path) as member, trio.open_nursery() as nursery:
        host = member.engine.apps.host

        async def work(app):
            return await Workers(app, tmp_path, nursery).start(member.connect(), release="v1")

        async def stop(worker):
            slots = host.engine.state.members[host.member].slots
            await worker.leave(0)
            await until(lambda: host.engine.state.members[host.member].slots != slots)

        await stop(await work(declaring))
        assert (await fire("no worker")).outcome == "started"
        await work(shop("v1"))
        assert (await fire("only a web server")).outcome == "started"

        await work(importer())
        worker = await work(declaring)
        assert (await fire("both versions")).outcome == "started"
        await stop(worker)
        with pytest.raises(RunConflict, match="no connected worker declares it"):
            await fire("removed")
        await work(declaring)
        assert (await fire("removed")).outcome == "started"
        nursery.cancel_scope.cancel()


async def has_reason(client, run_id, text):
    return any(text in step.reason for step in (await client.get(run_id)).steps)


async def test_a_run_is_not_left_parked_if_the_first_worker_lacks_its_flow(tmp_path):
    complete = shop("v1", has_backup=True)
    async with open_shop(tmp_path) as (client, _, work):
        await work(shop("v1"))
        run_id = await client.start_run(start_of(complete, flow=1))
        await until(partial(has_reason, client, run_id, "has no flow"))
        await work(complete)
        assert await result_of(client, run_id) == "saved"


async def test_the_worker_and_the_member_log_the_schedules_that_a_release_removes(tmp_path, caplog):
    async with open_shop(tmp_path) as (_, _, work):
        await work(shop("v1", has_backup=True))
        await work(shop("v2"))
    loggers = {record.name for record in caplog.records if "removes the schedule backup" in record.message}
    assert loggers == {"graft.app", "graft.cluster"}


@pytest.mark.parametrize(("name", "current"), [(None, "original"), ("v1", "edited")])
async def test_undoing_an_edit_takes_effect_at_once_unless_releases_are_named(tmp_path, name, current):
    async with open_shop(tmp_path) as (_, state, work):
        for release in ("original", "edited"):
            await (await work(shop(name), release=release)).leave(0)
            await until(lambda: state.apps["shop"].vacant_since)
        await work(shop(name), release="original")
        assert state.apps["shop"].current == current


def test_a_start_warns_once_if_no_worker_of_its_app_has_used_the_data_directory(app, shared_data, capsys):
    with_worker = app.flow(with_note)
    without_worker = graft.App("site", data=shared_data).flow(without_params)
    with app:
        for flow in (with_worker, without_worker, without_worker):
            graft.start(flow).cancel()
    (warning,) = (line for line in capsys.readouterr().err.splitlines() if "warning" in line)
    assert f"no worker of the app site has used {shared_data}" in warning
