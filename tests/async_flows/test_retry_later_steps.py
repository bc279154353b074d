"""A retry keeps the steps that followed the failure, unless they were cleanup."""

import asyncio
from contextlib import asynccontextmanager

import pytest
import trio

import graft
from graft import flow, signal, task
from graft.api.inspection import RetryQuery
from graft.errors import RunConflict
from graft.service.local import LocalService
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import ShopError, echo, flaky, gated, key_of, revert
from tests.async_flows.test_retry import retry

# ruff: noqa: F811, ASYNC102, ASYNC120


@task
async def mail(name):
    """Fail for the names in `probe.values["down"]`, until the gate `fixed` is open."""
    probe.calls.append(name)
    await trio.lowlevel.checkpoint()
    if name in probe.values.get("down", ["ada"]) and not probe.gates["fixed"].is_set():
        raise ShopError(name)
    return name


@flow
async def mail_flow(name: str):
    return await mail(name)


async def collect(*steps):
    """Await each step in turn, and then raise the errors together."""
    results = []
    errors = []
    for step in steps:
        try:
            results.append(await step())
        except ShopError as error:
            errors.append(error)
    if errors:
        raise ExceptionGroup("some steps failed", errors)
    return results


NAMES = ["ada", "bo", "cy"]


@flow
async def newsletter(kind: str = "loop"):
    send = {
        "once": lambda name: mail(name, effect="once"),
        "flow": mail_flow,
        "inline": lambda name: graft.step("mail", lambda: probe.calls.append(name) or name, key=name),
    }.get(kind, mail)
    if kind == "late":
        first = asyncio.create_task(mail("ada"))
        await asyncio.wait([first])
        others = await mail.map(NAMES[1:], max_parallel=1)
        return [await first, *others]
    return await collect(lambda: mail("ada"), lambda: send("bo"), lambda: send("cy"))


async def preview(site, path=""):
    return await LocalService(site.runs).inspect(RetryQuery("r", path))


@pytest.mark.parametrize("kind", ["loop", "once", "flow", "inline", "late"])
async def test_a_retry_keeps_the_later_steps_that_succeeded(local, kind):
    await local.fail(newsletter, kind=kind)
    assert probe.calls == NAMES
    assert len((await preview(local)).kept_later) == 2
    await retry(local, crash=False)
    assert await local.result() == NAMES
    assert probe.calls == ["ada"]
    assert set(local.statuses().values()) == {"succeeded"}


async def test_kept_steps_survive_crashes_and_further_retries(site, eviction):
    await site.fail(newsletter)
    await site.runs.retry("r")
    await site.end()
    assert probe.calls == [*NAMES, "ada"]
    probe.open("fixed")
    await site.runs.retry("r")
    await site.runs.pause("r")
    await site.quiet()
    await site.crash()
    await site.runs.unpause("r")
    assert await site.result() == NAMES
    assert probe.calls == [*NAMES, "ada", "ada"]


@flow
async def gives_up_early():
    failure = None
    try:
        await mail("ada")
        await mail("dee")
    except ShopError as error:
        if error.args == ("dee",):
            raise
        failure = error
    await echo("bo")
    if failure:
        raise failure


@pytest.mark.parametrize(("path", "repeated"), [(None, []), ("mail", ["ada", "bo"]), ("flow", ["ada", "bo"])])
async def test_a_kept_step_that_was_not_reached_is_kept_again(local, path, repeated):
    await local.fail(gives_up_early)
    probe.values["down"] = ["dee"]
    await local.runs.retry("r")
    await local.end()
    assert probe.calls == ["ada", "bo", "ada", "dee"]
    await retry(local, path)
    await local.result()
    assert sorted(probe.calls) == sorted(["dee", *repeated])


@pytest.mark.parametrize(("path", "calls"), [("mail", NAMES), ("mail-3", ["ada", "cy"]), ("flow", NAMES)])
async def test_a_named_step_reruns_with_all_that_followed_it(local, path, calls):
    await local.fail(newsletter)
    await retry(local, path, crash=False)
    assert await local.result() == NAMES
    assert probe.calls == calls


@flow
async def reports(effect: str):
    sent = []

    async def send():
        sent.append(await mail("ada"))

    def report():
        if effect == "inline":
            return graft.step("report", lambda: len(sent))
        return key_of(len(sent), effect=effect)

    return (await collect(send, report))[1]


@pytest.mark.parametrize(("effect", "result"), [("idempotent", "r:key_of-2"), ("inline", 1)])
async def test_a_later_step_runs_again_if_its_inputs_may_differ(local, effect, result):
    await local.fail(reports, effect=effect)
    await retry(local, crash=False)
    assert await local.result() == result


async def test_a_kept_once_step_is_not_repeated_with_other_arguments(local):
    await local.fail(reports, effect="once")
    await retry(local)
    await local.reach("key_of-2", "uncertain")
    assert probe.calls == ["ada"]


@flow
async def installs(is_first: bool):
    steps = [lambda: echo("machine").undo(revert), lambda: mail("ada")]
    await collect(*(steps if is_first else steps[::-1]), lambda: echo("install"))


@pytest.mark.parametrize("is_first", [True, False])
async def test_what_followed_an_undone_step_runs_again(local, is_first):
    await local.fail(installs, is_first=is_first)
    await retry(local, crash=False)
    await local.result()
    assert sorted(probe.calls) == ["ada", "install", "machine"]


@flow
async def listens():
    async def race():
        heard = []

        async def listen():
            heard.append(await signal("note"))

        async with graft.open_nursery() as nursery:
            nursery.start_soon(gated_then_cancel, nursery)
            nursery.start_soon(listen)
        return heard or [await signal("note")]

    return await collect(lambda: mail("ada"), race)


async def gated_then_cancel(nursery):
    await gated("work")
    nursery.cancel_scope.cancel()


async def test_a_later_signal_is_not_lost_even_if_its_wait_now_loses_a_race(local):
    await local.start(listens)
    await local.reach("note")
    await local.runs.signal("r", "note", 7)
    probe.open("work")
    await retry(local)
    assert await local.result() == ["ada", [7]]


# Cleanup


@asynccontextmanager
async def lock():
    await echo("acquire")
    try:
        yield
    finally:
        await echo("release")


@flow
async def migrates():
    try:
        await flaky("migrate")
    finally:
        await echo("release")


@flow
async def locked(kind: str):
    if kind == "with":
        async with lock():
            return await flaky("migrate")
    await echo("acquire")
    if kind == "flow":
        return await migrates()
    if kind == "sibling":
        async with graft.open_nursery() as nursery:
            nursery.start_soon(hold_and_release)
            await flaky("migrate")
            nursery.cancel_scope.cancel()
        return None
    try:
        await asyncio.gather(flaky("migrate"))
    finally:
        await (asyncio.gather(echo("release")) if kind == "gather" else echo.map(["release"]))


async def hold_and_release():
    try:
        await signal("never")
    finally:
        await echo("release")


@pytest.mark.parametrize("kind", ["with", "gather", "map", "flow", "sibling"])
async def test_a_retry_past_a_cleanup_is_refused(local, kind):
    await local.fail(locked, kind=kind)
    with pytest.raises(RunConflict, match=r"its cleanup \((migrates/echo|echo-2)\) .* is kept \(echo\)"):
        await local.runs.retry("r")
    assert local.view().generation == 1
    await retry(local, "echo", crash=False)
    await local.result()
    assert probe.calls == ["acquire", "migrate", "release"]


async def test_a_forced_retry_repeats_the_cleanup(local):
    await local.fail(locked, kind="with")
    await retry(local, force=True)
    await local.result()
    assert probe.calls == ["migrate", "release"]


@flow
async def raises_itself():
    async with lock():
        await echo("book").undo(revert)
        raise ShopError


async def test_the_cleanup_after_the_flows_own_exception_counts(local):
    await local.fail(raises_itself)
    with pytest.raises(RunConflict, match="its cleanup"):
        await local.runs.retry("r")


@flow
async def on_the_fallback_path():
    await echo("first")
    try:
        await mail("cache")
    except ShopError:
        return await collect(lambda: mail("ada"), lambda: mail("bo"))


@pytest.mark.parametrize(("flow", "calls"), [(migrates, ["migrate", "release"]), (on_the_fallback_path, ["ada"])])
async def test_a_retry_is_accepted_if_no_cleanup_can_have_reversed_a_step(local, flow, calls):
    probe.values["down"] = ["cache", "ada"]
    await local.fail(flow)
    await retry(local, crash=False)
    await local.result()
    assert probe.calls == calls


@pytest.fixture
def unmarked(monkeypatch):
    """Record calls as cluster version 12 does, without saying which were made while unwinding."""
    monkeypatch.setattr("graft.async_flows.step_loop.unwinding_position", lambda task: None)


async def test_any_later_call_of_an_earlier_release_may_be_cleanup(local, unmarked):
    await local.fail(locked, kind="with")
    with pytest.raises(RunConflict, match="its cleanup"):
        await local.runs.retry("r")
    await retry(local, force=True)
    await local.result()
    assert probe.calls == ["migrate", "release"]


async def test_later_calls_of_an_earlier_release_are_not_repeated_silently(local, unmarked):
    await local.fail(newsletter)
    with pytest.raises(RunConflict, match="would repeat mail-2, mail-3"):
        await local.runs.retry("r")


@flow
async def invoices(draws_first: bool):
    ids = {name: graft.uuid4() for name in NAMES if draws_first}

    async def bill(name):
        await mail(name)
        return await echo((name, ids.get(name) or graft.uuid4()))

    return await collect(*(lambda name=name: bill(name) for name in NAMES))


async def test_a_retry_that_could_give_a_random_number_to_another_item_is_refused(local):
    await local.fail(invoices, draws_first=False)
    with pytest.raises(RunConflict, match="drew random numbers after the failure"):
        await local.runs.retry("r")


async def test_random_numbers_from_before_the_failure_stay_with_their_items(local):
    await local.fail(invoices, draws_first=True)
    await retry(local)
    result = await local.result()
    assert probe.calls == ["ada", result[0]]
