"""`--ran-on` and `graft retry --redo`: the runs of a faulty release, and their repair on the current one."""

import asyncio
import json
import secrets
import sqlite3
from collections import Counter
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio

import graft
from graft import signal, task
from graft.cli import main
from graft.database import transact
from graft.errors import RunConflict
from graft.storage.owner_socket import short_path
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

pytestmark = pytest.mark.slow

calls = Counter()


@task(effect="once")
def charge():
    calls["charge"] += 1


@task(effect="pure")
def screen():
    calls["screen"] += 1


@task(effect="pure")
def price():
    calls["price"] += 1
    return PRICE[0]


PRICE = [0]


@task
def mail(text):
    calls[text] += 1


@task
def check(cents):
    if cents < 0:
        raise ValueError("negative price")


@pytest.fixture
def shop(shared_data, capsys):
    """The releases of a flow with a name of its own, and the commands that operate on it."""
    calls.clear()
    name = f"order_{secrets.token_hex(4)}"

    def release(body, **options):
        app = graft.App("shop", data=shared_data, release=f"r{secrets.token_hex(4)}", drain=600)
        body.__name__ = name
        return app, app.flow(name=name, **options)(body)

    def command(*words):
        capsys.readouterr()
        code = main([*words, "--data", str(shared_data)])
        return code, " ".join("".join(capsys.readouterr()).split())

    def redo(app, *options):
        return command("retry", "--flow", name, "--ran-on", app.release, "--redo", *options)

    def wait_until_parked(run):
        until_sync(lambda: run.id in command("runs", "--where", "parked")[1])

    return SimpleNamespace(name=name, release=release, command=command, redo=redo, wait_until_parked=wait_until_parked)


def result_of(run):
    return run.result(timeout=DEFAULT_TIMEOUT_SECONDS)


def wait_at(run, name):
    until_sync(lambda: run.state().get("at") == name)


async def pause(name):
    graft.publish(at=name)
    return await signal(name)


def order(extra=None, *, is_nested=False):
    """Return a flow that is charged, waits, makes the call that a release may have added, and waits again."""

    async def steps():
        await charge()
        await pause("paid")
        if extra is not None:
            await extra()
        return await pause("shipped")

    inner = graft.flow(steps)

    async def outer():
        return await inner()

    return outer if is_nested else steps


def strand(shop, extra, **options):
    """Start a run on a good release, and leave it waiting after a faulty one has made the call `extra`."""
    good, flow = shop.release(order(**options))
    with good:
        run = graft.start(flow)
        wait_at(run, "paid")
    bad, _ = shop.release(order(extra, **options))
    with bad:
        run.signal("paid")
        wait_at(run, "shipped")
    return run, bad


@pytest.mark.parametrize("is_parked", [False, True])
@pytest.mark.parametrize("is_nested", [False, True])
def test_a_run_that_cannot_replay_continues_from_before_the_faulty_release(shop, is_parked, is_nested):
    run, bad = strand(shop, screen, is_nested=is_nested)
    fixed, _ = shop.release(order(is_nested=is_nested))
    with fixed:
        if is_parked:
            run.signal("shipped", "by air")
            shop.wait_until_parked(run)
        code, text = shop.redo(bad, "--plan")
        assert (code, run.id in text, "nothing was redone" in text) == (0, True, True), text
        code, text = shop.redo(bad, "--yes")
        assert (code, "redone 1 of 1 run" in text) == (0, True), text
        if not is_parked:
            run.signal("shipped", "by air")
        assert result_of(run) == "by air"
        assert run.id in shop.command("runs", "--ran-on", bad.release)[1]
    assert calls == {"charge": 1, "screen": 1}


def test_a_step_with_an_effect_is_discarded_only_if_it_is_named(shop):
    run, bad = strand(shop, lambda: mail("hello"))
    fixed, _ = shop.release(order())
    with fixed:
        for option in ("--plan", "--yes"):
            code, text = shop.redo(bad, option)
            assert code == 1
            assert f"run {run.id} would lose the result of mail" in text
            assert "--repeat mail" in text
        assert shop.redo(bad, "--repeat", "mail", "--yes")[0] == 0
        run.signal("shipped")
        result_of(run)
    assert calls == {"charge": 1, "hello": 1}


def test_an_answered_wait_is_never_discarded(shop):
    bad, flow = shop.release(order(screen))
    with bad:
        run = graft.start(flow)
        run.signal("paid")
        wait_at(run, "shipped")
    fixed, _ = shop.release(order())
    with fixed:
        code, text = shop.redo(bad, "--repeat", "charge", "--yes")
        run.cancel()
    assert code == 1
    assert "would lose the answered wait paid" in text


@graft.flow
async def child():
    return None


def insert(connection):
    connection.execute("create table bookings (id)")


@task
def book(ctx: graft.Context):
    with closing(sqlite3.connect(":memory:")) as connection:
        transact(ctx, connection, insert)


@pytest.mark.parametrize(
    ("extra", "loss"), [(lambda: graft.astart(child), "the call to another run"), (book, "the transaction of book")]
)
def test_a_call_that_would_not_be_repeated_is_never_discarded(shop, extra, loss):
    run, bad = strand(shop, extra)
    fixed, _ = shop.release(order())
    with fixed:
        code, text = shop.redo(bad, "--repeat", "book", "--force", "--yes")
        run.cancel()
    assert code == 1
    assert f"would lose {loss}" in text


def test_a_once_task_is_not_repeated_even_if_it_is_named(shop):
    async def added():
        await screen()
        await charge()
        await pause("shipped")

    async def plain():
        await charge()
        await pause("shipped")

    bad, flow = shop.release(added)
    with bad:
        run = graft.start(flow)
        wait_at(run, "shipped")
    with shop.release(plain)[0]:
        assert shop.redo(bad, "--repeat", "charge", "--yes")[0] == 0
        until_sync(lambda: "charge uncertain" in shop.command("show", run.id, "charge")[1])
        run.cancel()
    assert calls["charge"] == 1


def test_an_earlier_sleep_continues_and_the_patches_of_the_release_are_forgotten(shop):
    def with_reminder(is_screened):
        async def steps():
            reminder = asyncio.ensure_future(graft.sleep("1d"))
            await pause("paid")
            if is_screened():
                await screen()
            await pause("shipped")
            await pause("delivered")
            reminder.cancel()

        return steps

    def due_at():
        return json.loads(shop.command("show", run.id, "sleep", "--json")[1])["due_at"]

    good, flow = shop.release(with_reminder(lambda: False))
    with good:
        run = graft.start(flow)
        wait_at(run, "paid")
    bad, _ = shop.release(with_reminder(lambda: graft.patched("screen")))
    with bad:
        run.signal("paid")
        wait_at(run, "shipped")
    with shop.release(with_reminder(lambda: False))[0]:
        before = due_at()
        assert "redone 1 of 1" in shop.redo(bad, "--yes")[1]
        run.signal("shipped")
        wait_at(run, "delivered")
        assert due_at() == before
    with shop.release(with_reminder(lambda: graft.patched("screen")))[0]:
        run.signal("delivered")
        result_of(run)
    assert calls == {"screen": 1}


def test_a_failed_dag_repeats_the_steps_that_the_release_has_executed(shop):
    def steps():
        check(price())

    PRICE[0] = -1
    bad, flow = shop.release(steps)
    with bad:
        run = graft.start(flow)
        with pytest.raises(graft.RunFailed):
            result_of(run)
    PRICE[0] = 799
    with shop.release(steps)[0]:
        assert "redone 1 of 1" in shop.redo(bad, "--yes")[1]
        result_of(run)
    assert calls == {"price": 2}


def test_a_waiting_run_that_can_replay_is_left_alone_and_names_its_releases(shop, shared_data):
    run, bad = strand(shop, screen)
    fixed, _ = shop.release(order(screen))
    with fixed:
        assert "no run with a step on release" in shop.redo(bad, "--yes")[1]
        run.signal("shipped")
        result_of(run)
        assert "no run with a step on release" in shop.redo(bad, "--unsuccessful", "--yes")[1]
        assert f"on release {bad.release}: screen, shipped" in shop.command("show", run.id)[1]
        step = json.loads(shop.command("show", run.id, "screen", "--json")[1])
        assert (step["release"], step["call"]["release"]) == (bad.release, bad.release)
        assert run.id in shop.command("runs", "--ran-on", bad.release)[1]
        assert run.id in shop.command("runs", "--where", f"'{bad.release}' in ran_on")[1]
        assert run.id not in shop.command("runs", "--ran-on", "other")[1]

        async def use_client():
            async with graft.Client(f"unix:{path}") as client:
                with pytest.raises(RunConflict, match="it has succeeded"):
                    await client.redo(run.id, bad.release)
                return [summary.run_id for summary in await client.list(ran_on=bad.release)]

        with short_path(shared_data) as path:
            assert trio.run(use_client) == [run.id]
    assert calls == {"charge": 1, "screen": 1}


def test_a_retried_run_is_still_found_by_its_first_release(shop):
    def steps():
        check(-1)

    bad, flow = shop.release(steps)
    with bad:
        run = graft.start(flow)
        with pytest.raises(graft.RunFailed):
            result_of(run)
    with shop.release(steps)[0]:
        assert shop.command("retry", run.id)[0] == 1
        assert run.id in shop.command("runs", "--ran-on", bad.release)[1]
        assert f"has no step on release {bad.release}" in shop.redo(bad, "--yes")[1]


def test_a_restarted_run_is_still_found_by_its_first_release(shop):
    async def steps(is_last: bool = False):
        if not is_last:
            await pause("paid")
            graft.restart(is_last=True)

    bad, flow = shop.release(steps)
    with bad:
        run = graft.start(flow)
        wait_at(run, "paid")
    with shop.release(steps)[0]:
        run.signal("paid")
        result_of(run)
        assert run.id in shop.command("runs", "--ran-on", bad.release)[1]


def priced(*, cleans_up=False):
    async def steps():
        await charge()
        await pause("paid")
        cents = await price()
        try:
            await check(cents)
        except ValueError:
            if cleans_up:
                await mail("cancelled")
            raise
        return cents

    return steps


def fail_on_bad_price(shop, *, cleans_up=False, **options):
    good, flow = shop.release(priced(cleans_up=cleans_up), **options)
    with good:
        run = graft.start(flow)
        wait_at(run, "paid")
    PRICE[0] = -1
    bad, _ = shop.release(priced(cleans_up=cleans_up), **options)
    with bad:
        run.signal("paid")
        until_sync(lambda: run.id in shop.command("runs", "--where", "parked or failing")[1])
        assert "is still the current one" in shop.redo(bad, "--yes")[1]
    PRICE[0] = 799
    return run, bad, shop.release(priced(cleans_up=cleans_up), **options)[0]


@pytest.mark.parametrize("on_error", ["fail", "park"])
def test_the_wrong_result_that_has_failed_a_run_is_computed_again(shop, on_error):
    run, bad, fixed = fail_on_bad_price(shop, on_error=on_error)
    with fixed:
        # A parked run first tries the new release by itself, and is busy meanwhile.
        until_sync(lambda: "redone 1 of 1" in shop.redo(bad, "--yes")[1])
        assert result_of(run) == 799
    assert calls == {"charge": 1, "price": 2}


@pytest.mark.release
def test_a_redo_past_a_cleanup_must_be_forced(shop):
    run, bad, fixed = fail_on_bad_price(shop, cleans_up=True)
    with fixed:
        code, text = shop.redo(bad, "--repeat", "mail", "--yes")
        assert (code, "its cleanup (mail) may have reversed a kept step (charge)" in text) == (1, True), text
        assert shop.redo(bad, "--repeat", "mail", "--force", "--yes")[0] == 0
        assert result_of(run) == 799


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--redo", "--ran-on", "v3"], "--redo requires --flow and --ran-on"),
        (["--redo", "--flow", "order"], "--redo requires --flow and --ran-on"),
        (["order-1", "--redo"], "takes no RUN"),
        (["--flow", "order", "--repeat", "mail"], "--repeat requires --redo"),
        (["--flow", "order", "--ran-on", " "], "--ran-on is empty"),
    ],
)
@pytest.mark.release
def test_incomplete_options_are_refused(shop, words, message):
    code, text = shop.command("retry", *words)
    assert (code, message in text) == (2, True), text
