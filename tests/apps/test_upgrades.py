"""`graft upgrade` and `graft retry` of an app's runs, which move to the current release."""

import json

import pytest
import trio

import graft
from graft.api.operations import Retry, Upgrade
from graft.api.repairs import StaleCheck
from graft.cli import main
from graft.cli.read_session import stored_runs
from graft.errors import Denied, RunConflict
from graft.member.embedded.engine import open_embedded
from graft.service.local import LocalService
from graft.use_cases.connections.detached_client import open_detached
from graft.use_cases.repairs.live_upgrades import check_live_upgrade, submit_live_upgrade
from graft.use_cases.repairs.planner import Planner
from graft.use_cases.repairs.retries import preview_on_version
from tests.apps.harness import release_directory
from tests.support.commands import CommandResult
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync


def make_app(data, release, undone=None):
    """Return a release of one app. The release `v2` cannot replay an order of jam, and fixes `ship`."""
    app = graft.App("shop", data=data, release=release)

    @graft.task
    async def refund(item: str) -> None:
        undone.append((release, item))

    @graft.task
    async def charge(item: str) -> None:
        pass

    @graft.task
    async def ship(item: str) -> str:
        if release == "v1" or item == "lost":
            raise ValueError("no carrier")
        return release

    @app.flow
    async def order(item: str) -> str:
        await charge("ham" if (release, item) == ("v2", "jam") else item)
        await graft.signal("go")
        return release

    @app.flow
    def delivery(item: str):
        return ship(item).after(charge(item).undo(refund, item=item))

    @app.flow
    async def payout() -> None:
        await graft.approval("Pay?", by=["name:ann"], name="pay")

    return app


@pytest.fixture
def data(tmp_path):
    yield tmp_path / "data"
    release_directory(tmp_path / "data")


@pytest.fixture
def command(data, capsys, monkeypatch):
    # A preview must not settle for a stale read of the directory.
    monkeypatch.setattr("graft.cli.read_session.FLUSH_TIMEOUT_SECONDS", DEFAULT_TIMEOUT_SECONDS)

    def call(*argv):
        capsys.readouterr()
        return CommandResult(main([*argv, "--data", str(data)]), *capsys.readouterr())

    return call


def view(data, run_id):
    with stored_runs(str(data), DEFAULT_TIMEOUT_SECONDS) as reader:
        return trio.run(reader.get, run_id)


def start_waiting(app, flow, run_id, step, **params):
    graft.start(app.flows[flow], params, id=run_id)
    data = app.location.data
    until_sync(lambda: any(seen.path == step and seen.status == "waiting" for seen in view(data, run_id).steps))


def test_runs_move_to_the_current_release_if_they_replay(data, command):
    with make_app(data, "v1") as old:
        for item in ("tea", "jam", "oil"):
            start_waiting(old, "order", item, "go", item=item)
        assert "already uses the current release" in command("upgrade", "tea").err
        with make_app(data, "v2"):
            preview = command("upgrade", "tea", "--plan")
            assert "moves from release v1 to v2 of the app shop, which matches its history" in preview.err
            assert view(data, "tea").release == "v1"
            assert command("upgrade", "tea").code == 3

            result = command("upgrade", "--all", "--app", "shop", "--json")
            outcomes = {line["run_id"]: line["outcome"] for line in map(json.loads, result.out.splitlines())}
            assert (result.code, outcomes) == (1, {"tea": "unchanged", "jam": "refused", "oil": "upgraded"})
            for item, release in (("tea", "v2"), ("jam", "v1"), ("oil", "v2")):
                run = graft.get_run(item, old.flows["order"])
                run.signal("go")
                assert run.result() == release


@pytest.mark.release
def test_a_preview_says_if_no_worker_could_replay_the_run(data, command):
    with make_app(data, "v1") as old:
        start_waiting(old, "order", "jam", "go", item="jam")
    with make_app(data, "v2"):
        pass
    assert "it was not replayed, because no worker" in command("upgrade", "jam", "--plan").err


@pytest.mark.release
def test_the_web_upgrade_moves_a_run_only_to_the_release_that_it_checked(data):
    def call(function, *arguments):
        async def connected():
            async with open_detached(old.location, print) as service:
                return await function(service, *arguments, Planner(StaleCheck()))

        return trio.run(connected)

    with make_app(data, "v1") as old:
        for item in ("tea", "jam"):
            start_waiting(old, "order", item, "go", item=item)
        with make_app(data, "v2"):
            assert call(check_live_upgrade, "jam", 0).verdict == "refused"
            check = call(check_live_upgrade, "tea", 0)
            assert (check.verdict, check.release) == ("replays", "v2")
            with make_app(data, "v3"):
                with pytest.raises(RunConflict, match="only to the current release"):
                    call(submit_live_upgrade, "tea", check.version, "")
                call(submit_live_upgrade, "tea", call(check_live_upgrade, "tea", 0).version, "")
                assert view(data, "tea").release == "v3"
    with make_app(data, "v4"):
        pass
    assert call(check_live_upgrade, "jam", 0).verdict == "unchecked"


@pytest.mark.release
def test_no_upgrade_leads_into_or_out_of_an_app(data, command, tmp_path):
    file = tmp_path / "order.toml"
    file.write_text("graft = 1\nname = 'order'\nnodes.hold.wait = 'approval'\n")
    assert command("run", str(file), "--id", "plain").code == 3
    with make_app(data, "v1") as app:
        start_waiting(app, "order", "tea", "go", item="tea")
        for arguments, message in (
            (["tea", "--to", str(file)], "belongs to the app shop, so it cannot be upgraded to other code"),
            (["plain", "--to", "order"], "was not started by the app shop"),
            (["plain"], "does not belong to an app"),
        ):
            result = command("upgrade", *arguments)
            assert result.code == 2
            assert message in result.err


def test_a_retry_moves_a_run_with_the_inputs_of_its_undo(data, command):
    undone = []
    with make_app(data, "v1", undone):
        for item in ("tea", "oil", "lost"):
            assert command("run", "delivery", "--id", item, "--item", item).code == 1
    undone.clear()
    with make_app(data, "v2", undone):
        preview = command("retry", "tea", "--plan").err
        assert "moves to the current release, v2" in preview
        assert "--upgrade" not in preview
        assert trio.run(web_preview, data, "tea").version == 2
        assert json.loads(command("retry", "tea").out) == {"result": "v2"}
        assert json.loads(command("retry", "oil", "--upgrade").out) == {"result": "v2"}
        assert command("upgrade", "lost").code == 1
    assert undone == [("v2", "lost")]


async def web_preview(data, run_id):
    with stored_runs(str(data), DEFAULT_TIMEOUT_SECONDS) as reader:
        plan = await Planner(StaleCheck()).plan(reader, Retry(run_id), 1)
        assert plan.version is None
        return await preview_on_version(reader, plan)


def test_only_a_restricted_approval_needs_more_than_an_author(data, command):
    with make_app(data, "v1") as old:
        start_waiting(old, "order", "tea", "go", item="tea")
        start_waiting(old, "payout", "waiting", "pay")
        start_waiting(old, "payout", "cancelled", "pay")
        command("cancel", "cancelled")
        until_sync(lambda: view(data, "cancelled").status == "cancelled")
    with make_app(data, "v2"):
        pass
    release_directory(data)

    async def operate():
        async with open_embedded(data) as engine:

            async def submit(user, role, run_id, base="app:shop/v2"):
                service = LocalService(engine).for_caller(user, frozenset({role}))
                run = await service.get(run_id)
                await service.submit(Retry(run_id) if run.status == "cancelled" else Upgrade(run_id, run.plan, base))
                return (await service.get(run_id)).release

            with pytest.raises(RunConflict, match="only to the current release"):
                await submit("bob", "author", "tea", "app:shop/v0")
            assert await submit("bob", "author", "tea") == "v2"
            for run_id in ("waiting", "cancelled"):
                with pytest.raises(Denied, match="only an operator"):
                    await submit("ann", "author", run_id)
                with pytest.raises(Denied, match="bob may not answer pay"):
                    await submit("bob", "operator", run_id)
                assert await submit("ann", "operator", run_id) == "v2"

    trio.run(operate)
