"""`@app.task` and `enqueue`, on one entered app."""

from __future__ import annotations

import functools
import threading
import time
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Annotated

import pytest
import trio

import graft
from graft import Context, Retry
from graft.api.params import param_view
from graft.cli.render.deployments import _describe_param
from graft.errors import InvalidFlow, InvalidParams, RunConflict, UsageError
from graft.usercode.task_params import task_params
from tests.support.waiting import pause, until_sync

app = graft.App("jobs")
calls = []
CLIENT = threading.Lock()


@dataclass
class Cart:
    total: Decimal
    note: str = ""


class Declined(Exception):
    pass


@app.task
def echo(value):
    return value


@app.task
def typed(day: date, amount: float = 0.5, cart: Cart | None = None):
    return day, amount, cart


@app.task
async def anything(ctx: Context, first, /, _second=2, *rest, client=CLIENT, **further):
    return first, _second, rest, client is CLIENT, further


def with_session(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function("session", *args, **kwargs)

    return wrapper


@app.task(name="lookup")
@with_session
def decorated(session, key, limit=1):
    return session, key, limit


@app.task(retry=Retry(2, initial="1ms"))
def flaky(ctx: Context, failures: int):
    if ctx.attempt <= failures:
        raise Declined(ctx.attempt)
    return ctx.attempt


def find_charge(amount, currency):
    return f"found {amount!r} {currency}"


@app.task(effect="once", check=find_charge)
def charge(amount: Decimal, currency: str = "EUR"):
    calls.append("charge")
    raise ConnectionResetError


def release():
    calls.append("release")


@app.task(undo=release, event_loop="trio")
async def reserve():
    calls.append("reserve")
    await trio.sleep_forever()


@app.task(cache={"ttl": "1h", "key": ["inputs"]})
def stamp(key):
    return time.monotonic_ns()


@app.task(resources={"api": {"limit": 1}}, uses={"api": 1}, concurrency={"key": graft.expression("params.account")})
def limited(account: str = "main"):
    return account


@app.task(resources={"line": {"limit": 1, "shared": True}}, uses={"line": 1}, event_loop="trio")
async def exclusive(number):
    calls.append("enter")
    await pause(0.02)
    calls.append("leave")


@app.task(resources={"own": {"limit": 1}}, uses={"own": 1})
def pooled():
    return "done"


@app.flow
async def awaits_pooled():
    await exclusive.map([1, 2])
    return await pooled()


@app.task
def forward(value):
    return echo.enqueue(value).id


@app.flow
async def parent(day: date, is_blocking: bool = False):
    if is_blocking:
        echo.enqueue(day)
    child = await typed.using(id="child").aenqueue(day, 1)
    return await child.result(), await echo((1, 2))


@pytest.fixture(scope="module", autouse=True)
def _entered():
    with app.testing():
        yield


@pytest.mark.parametrize(
    "value",
    [None, "7", 2**70, (1, {2}), {1: b"x"}, Cart(Decimal("1.50")), datetime(2030, 1, 1, tzinfo=UTC), "x" * 300_000],
    ids=lambda value: type(value).__name__,
)
def test_arguments_and_results_are_exact(value):
    assert repr(echo.enqueue(value).result(timeout=60)) == repr(value)


def test_annotations_do_not_convert_arguments():
    assert repr(typed.enqueue("2030-01-01", 1, {"total": 1}).result()) == "('2030-01-01', 1, {'total': 1})"


def test_any_signature_works_and_no_keyword_is_an_option():
    keywords = {"queue": "q", "id": 1, "delay": 2, "timeout_": 3, "self": 4}
    assert anything.enqueue(1).result() == (1, 2, (), True, {})
    assert anything.enqueue(1, 3, (4,), 5, **keywords).result() == (1, 3, ((4,), 5), True, keywords)
    assert decorated.enqueue("key", limit=2).result() == ("session", "key", 2)


def test_a_wrong_argument_is_refused_by_the_call():
    with pytest.raises(TypeError, match=r"echo\(\): missing a required argument: 'value'"):
        echo.enqueue()
    with pytest.raises(TypeError, match=r"parent\(\): got an unexpected keyword argument 'id'"):
        parent.enqueue(date.min, id="x")
    with pytest.raises(InvalidParams, match="the argument `value`"):
        echo.enqueue(CLIENT)


def test_an_id_starts_one_run():
    once = stamp.using(id="stamp-1")
    assert once.enqueue(date.min).id == once.enqueue(date.min).id == "stamp-1"
    with pytest.raises(RunConflict):
        once.enqueue(date.max)


async def test_a_delayed_run_has_its_alias():
    later = echo.using(alias="later", delay="1h", tenant="acme", priority=5)
    run = await later.aenqueue(1)
    assert (await later.aenqueue(1)).id == run.id
    assert await run.status() == "queued"


def test_an_option_that_cannot_be_honoured_raises():
    with pytest.raises(TypeError, match="`timeout` is an option of a step"):
        echo.using(timeout="1s").enqueue(1)
    with pytest.raises(TypeError, match="`delay` is an option of a start"):
        echo.using(delay="1s")(1)
    with pytest.raises(TypeError, match="did you mean `tenant`"):
        echo.using(tennant="acme")
    with pytest.raises(TypeError, match="did you mean `queue`"):
        echo.using(queue_name="mail")
    with pytest.raises(UsageError, match="only the tasks and flows of an app"):
        graft.flow(release).enqueue()


def test_a_task_is_retried_and_its_exception_reaches_the_caller():
    assert flaky.enqueue(1).result() == 2
    with pytest.raises(graft.RunFailed) as failure:
        flaky.enqueue(2).result()
    assert repr(failure.value.__cause__) == "Declined(2)"


def test_the_check_of_a_once_task_gets_its_arguments_and_defaults():
    assert charge.enqueue(Decimal(5)).result() == "found Decimal('5') EUR"
    assert calls.count("charge") == 1


def test_a_cancelled_task_is_undone():
    run = reserve.enqueue()
    until_sync(lambda: "reserve" in calls)
    run.cancel()
    until_sync(lambda: run.status() == "cancelled")
    assert calls.count("release") == 1


def test_a_result_is_cached_by_its_arguments():
    assert stamp.enqueue([1]).result() == stamp.enqueue([1]).result() != stamp.enqueue((1,)).result()


def test_an_option_can_read_a_param_with_a_default():
    assert limited.enqueue().result() == "main"


def test_a_task_brings_its_pools_to_a_flow():
    runs = [awaits_pooled.enqueue(), exclusive.enqueue(0)]
    assert [run.result() for run in runs] == ["done", None]
    assert [call for call in calls if call in ("enter", "leave")] == ["enter", "leave"] * 3


def test_a_task_can_enqueue_and_be_called():
    assert graft.get_run(forward.enqueue((1,)).result()).result() == echo((1,)) == (1,)


def test_a_flow_can_enqueue_a_task_and_await_one():
    assert repr(parent.enqueue(date.min).result()) == repr(((date.min, 1, None), (1, 2)))
    with pytest.raises(graft.RunFailed, match="an async flow cannot call `enqueue`"):
        parent.enqueue(date.min, is_blocking=True).result()


def with_secret(token: Annotated[str, graft.Param(secret=True)]):
    pass


@pytest.mark.parametrize(
    ("function", "options", "message"),
    [
        (release, {"when": False}, "cannot have `when`"),
        (release, {"executor": "process"}, "cannot have `executor`"),
        (release, {"undo": find_charge}, "the undo of the task `release` needs the argument `amount`"),
        (find_charge, {"schedules": [{"every": "1h"}]}, "amount"),
        (with_secret, {}, "cannot have `Param` options"),
        (Cart, {}, "can only decorate a function"),
    ],
)
def test_an_invalid_declaration_is_refused(function, options, message):
    def declare():
        other = graft.App("other")
        other.task(**options)(function)
        other._release_offer()

    with pytest.raises((InvalidFlow, UsageError), match=message):
        declare()


@pytest.mark.parametrize(
    ("option", "hint"),
    [
        ("bind", "`self` with `ctx`"),
        ("max_retries", "retry=Retry("),
        ("timout", "did you mean `timeout`"),
        ("queue_name", "did you mean `queue`"),
        ("delay", "release.using(delay="),
        ("acks_late", "the options include"),
    ],
)
def test_an_unknown_option_is_refused_at_decoration(option, hint):
    with pytest.raises(UsageError, match=f"`release` has the unknown option `{option}`") as caught:
        graft.App("other").task(**{option: True})(release)
    assert hint in caught.value.hint


def test_the_id_of_a_handle_can_be_assigned():
    run = echo.enqueue(1)
    run.id = "label"
    assert run.id == "label"
    assert run.result() == 1


def test_an_optional_param_is_described_without_a_default():
    amount = task_params(typed.function).declared["amount"]
    assert _describe_param(amount, param_view(amount)).endswith(" (optional)")


@pytest.mark.parametrize("option", ["countdown", "eta", "task_id"])
def test_an_unknown_option_of_using_lists_those_of_a_start(option):
    @graft.App("hints").task
    def remind():
        pass

    with pytest.raises(TypeError, match=f"unknown option `{option}`; a start takes alias, coalesce, connection,"):
        remind.using(**{option: 1})
