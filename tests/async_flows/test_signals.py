"""Signals of the wrong type, and timeouts that have already passed."""

import asyncio
import math
from datetime import timedelta

import pydantic
import pytest
import trio

import graft
from graft import Retry, approval, flow, shell, signal, sleep, task
from graft.engine import calls
from graft.errors import UsageError
from graft.testing import Signal, play
from graft.worker.kinds.async_flows import FlowCoroutine
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo, flaky, gated, revert
from tests.support.waiting import until

# ruff: noqa: F811


class Payment(pydantic.BaseModel):
    cents: int

    @pydantic.field_validator("cents")
    @classmethod
    def check_cents(cls, cents):
        if cents < 0:
            raise LookupError("no refunds")  # pydantic does not wrap this class
        return cents


TYPES = {"class": int, "text": "int", "table": {"cents": "int"}, "model": Payment}


@flow
async def pays_late(kind: str):
    await gated("busy")
    return await signal("paid", returns=TYPES[kind])


@pytest.mark.parametrize(
    ("kind", "bad", "good", "expected"),
    [
        ("class", "7.99", 799, 799),
        ("text", "7.99", 799, 799),
        ("table", {"cents": "7"}, {"cents": 7}, {"cents": 7}),
        ("model", {"cents": -1}, {"cents": 7}, Payment(cents=7)),
    ],
)
async def test_a_buffered_signal_of_the_wrong_type_is_set_aside(local, kind, bad, good, expected):
    await local.start(pays_late, kind=kind)
    for data in (bad, bad, good):
        await local.runs.signal("r", "paid", data)
    probe.open("busy")
    assert await local.result() == expected
    assert [local.statuses()[path] for path in ("paid", "paid-2", "paid-3")] == ["skipped", "skipped", "succeeded"]


@flow
async def sums_payments():
    await echo("reserved").undo(revert)
    first = await signal("paid", returns=Payment)
    second = await signal("paid", returns=Payment)
    await flaky("ship")
    return first.cents + second.cents


async def test_a_signal_that_a_validator_refuses_is_reported_to_its_sender_and_logged_once(site, eviction, monkeypatch):
    warnings = []
    monkeypatch.setattr(FlowCoroutine, "warn", lambda _, text: warnings.append(text))  # these members store no logs
    await site.start(sums_payments)
    await site.reach("paid")
    for _ in range(2):
        with pytest.raises(UsageError, match="the signal `paid` was discarded: invalid data: no refunds"):
            await site.runs.signal("r", "paid", {"cents": -1}, "first")
    await site.runs.signal("r", "paid", {"cents": 5})
    await site.reach("paid-3")
    assert "no refunds" in (await site.reach("paid", "skipped")).reason
    await site.crash()
    probe.open("fixed")
    await site.runs.signal("r", "paid", {"cents": 2})
    assert await site.result() == 7
    assert probe.calls == ["reserved", "ship"]
    (warning,) = warnings
    assert "set aside an invalid signal paid (the result of paid)" in warning
    assert "no refunds" in warning


@flow
async def ships_when_paid():
    payment = await signal("paid", returns=Payment)
    await flaky("ship")
    return payment.cents


async def test_a_retry_skips_the_same_signals(local):
    await local.start(ships_when_paid)
    await local.reach("paid")
    with pytest.raises(UsageError, match="no refunds"):
        await local.runs.signal("r", "paid", {"cents": -1})
    await local.runs.signal("r", "paid", {"cents": 5})
    assert (await local.end()).status == "failed"
    probe.open("fixed")
    await local.runs.retry("r", None)
    assert await local.result() == 5


@flow
async def waits_an_hour():
    started = graft.now()
    await signal("paid", returns=Payment, timeout="1h", on_timeout="skip")
    return round((graft.now() - started) / timedelta(minutes=1))


async def test_an_invalid_signal_does_not_extend_the_timeout(local):
    await local.start(waits_an_hour)
    await local.reach("paid")
    await local.crash(downtime=40 * 60)
    with pytest.raises(UsageError, match="no refunds"):
        await local.runs.signal("r", "paid", {"cents": -1})
    await local.reach("paid-2")
    await local.crash(downtime=20 * 60)
    assert await local.result() == 60


@flow
async def catches_mismatch():
    await gated("busy")
    try:
        await signal("paid", returns=int)
    except graft.StepFailed as error:
        return error.type, await signal("other")


async def test_a_history_of_version_0_still_raises_the_mismatch(local, eviction, monkeypatch):
    monkeypatch.setattr(calls, "HISTORY_VERSION", 0)
    await local.start(catches_mismatch)
    await local.runs.signal("r", "paid", "7.99")
    await local.runs.signal("r", "other", 1)
    probe.open("busy")
    assert await local.result() == ("output_schema", 1)


@flow
def collects():
    return signal("paid", returns=int, timeout="1h", on_timeout={"value": 0})


@flow
async def calls_a_dag():
    await gated("busy")
    return await collects()


async def test_a_dag_that_is_called_later_sets_aside_a_buffered_signal(site):
    await site.start(calls_a_dag)
    for data in ("7.99", None):
        await site.runs.signal("r", "paid", data)
    probe.open("busy")

    def set_aside():
        return [event.reason for event in site.runs.events("r") if "set aside" in event.reason]

    await until(lambda: len(set_aside()) == 2 or site.view().status != "running")
    await site.crash()
    await site.runs.signal("r", "paid", 799)
    assert await site.result() == 799
    assert "expected int, got string" in set_aside()[0]


async def test_a_dag_times_out_after_an_invalid_signal(local):
    await local.start(calls_a_dag)
    await local.runs.signal("r", "paid", "7.99")
    probe.open("busy")
    await local.reach("collects/paid")
    await local.crash(downtime=3600)
    assert await local.result() == 0


# Timeouts that have passed


@flow
async def is_late():
    await gated("busy")
    outcomes = []
    for timeout in (timedelta(minutes=-1), 0, -0.5, "0s", -math.inf):
        try:
            outcomes.append(await signal("paid", returns=int, timeout=timeout))
        except TimeoutError:
            outcomes.append("too late")
    return outcomes


async def test_an_expired_wait_still_receives_a_buffered_signal(site, eviction):
    await site.start(is_late)
    for data in ("bad", 1, "bad", 2):
        await site.runs.signal("r", "paid", data)
    probe.open("busy")
    assert await site.result() == [1, 2, "too late", "too late", "too late"]


@flow
async def polls_several():
    await gated("busy")
    return await asyncio.gather(*(signal(name, timeout=0, on_timeout="skip") for name in "abbbc"))


async def test_concurrent_expired_waits_all_receive_their_signals(local):
    await local.start(polls_several)
    for name, data in (("b", 1), ("a", 2), ("b", 3)):
        await local.runs.signal("r", name, data)
    probe.open("busy")
    assert await local.result() == [2, 1, 3, None, None]


@task(effect="once")
async def charge():
    probe.calls.append("charge")
    await trio.lowlevel.checkpoint()


@flow
async def child():
    return await echo("child")


@flow
async def starts_late():
    late = timedelta(seconds=-1)
    for start in (
        lambda: echo("task", timeout=late, retry=Retry(3)).undo(revert),
        lambda: echo("total", total_timeout=0),
        lambda: echo.map([1, 2], timeout=late),
        lambda: charge(timeout=late),
        lambda: child(timeout=late),
        lambda: shell("exit 1", timeout=late),
        lambda: approval("Ship it?", timeout=late),
    ):
        with pytest.raises(TimeoutError):
            await start()
    assert await approval("Ship it?", timeout=late, on_timeout="skip") is None
    assert not (await approval("Ship it?", timeout=late, on_timeout={"value": {"approved": False}}))["approved"]
    raise LookupError("undo everything")


async def test_a_step_that_has_no_time_left_never_starts(site):
    assert (await site.fail(starts_late)).title == "LookupError: undo everything"
    assert probe.calls == []


@flow
async def has_odd_durations():
    late = timedelta(seconds=-1)
    await sleep(late, doc="not a plain sleep")
    await echo(1, timeout=math.inf, retry=Retry(2, initial=late, max=late), cache={"ttl": late}, queue_timeout=late)
    return await echo(2).undo(revert, timeout=late)


async def test_other_durations_may_have_passed_too(local):
    assert await local.run(has_odd_durations) == 2


# Simulations


class Voucher(pydantic.BaseModel):
    code: str

    @pydantic.field_validator("code")
    @classmethod
    def check_code(cls, code):
        if code != "SPRING-7":
            raise ValueError("unknown voucher")
        return code


@flow
async def redeems():
    return (await signal("voucher", returns=Voucher)).code


def test_a_simulation_does_not_repeat_a_payload_that_was_set_aside():
    assert play(redeems).status == "running"
    answers = [Signal("voucher", {"code": code}) for code in ("wrong", "SPRING-7")]
    assert play(redeems, answers=answers).outputs == {"result": "SPRING-7"}
