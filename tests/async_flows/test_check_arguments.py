"""A `check` gets those of its task's arguments that it names, including the ones that have their defaults."""

import functools

import pytest
import trio

import graft
from graft import flow, task
from graft.plan import encode
from graft.testing import play
from graft.worker.kinds.async_flows import FlowCoroutine
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401

# ruff: noqa: F811

GATEWAY = object()
once = functools.partial(task, effect="once", timeout="1s", event_loop="trio")


def traced(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def optional(order=None, account=None, own="own"):
    return f"{order} {account} {own}"


def required(order, account):
    return optional(order, account)


@traced
def decorated(order, account=None):
    return optional(order, account)


CHECKS = {"optional": optional, "required": required, "decorated": decorated}


@once()
async def charge(order: str, account: str = "main", gateway=GATEWAY) -> str:
    await trio.sleep_forever()


@flow
async def checkout():
    tasks = [charge.using(check=check) for check in CHECKS.values()]
    return [[await pay("a"), await pay("b", "spare"), await pay.map(["c", "d"])] for pay in tasks]


@flow
def checkout_dag():
    tasks = [charge.using(check=check) for check in CHECKS.values()]
    return [[pay(graft.value("a")), pay("b", "spare"), pay.map(["c", "d"])] for pay in tasks]


@pytest.mark.parametrize("function", [checkout, checkout_dag], ids=["async", "dag"])
async def test_a_check_gets_the_arguments_that_its_task_ran_with(local, function):
    assert await local.run(function) == [["a main own", "b spare own", ["c main own", "d main own"]]] * len(CHECKS)


def through_gateway(account, gateway=None):
    return f"{account.upper()} {gateway is GATEWAY}"


@flow
async def unstorable():
    return await charge.using(check=through_gateway)("a")


async def test_an_async_flow_does_not_store_the_defaults(local):
    assert await local.run(unstorable) == "MAIN True"
    assert [b'"main"' in encode(template.plan) for template in local.view().templates] == [False]


def test_play_passes_the_defaults_to_a_check():
    assert play(unstorable, mock={charge: {"returns": "late", "latency": "1m"}}, real=True).result() == "MAIN True"


@once()
async def charge_all(order, account="main", *others):
    return "receipt"


@flow
async def by_position(check: str):
    return await charge_all.using(check=CHECKS[check])("a", "spare")


async def test_an_argument_without_a_name_is_reported_and_not_replaced_by_its_default(local, monkeypatch):
    warnings = []
    monkeypatch.setattr(FlowCoroutine, "warn", lambda _, text: warnings.append(text))
    await local.run(by_position, check="optional")
    assert "`optional` cannot get the argument `account` of `charge_all`" in warnings[-1]
    assert "by keyword" in (await local.fail(by_position, "other", check="required")).detail


@flow
async def awaited():
    await charge.using(retry=graft.Retry(3, on=[Exception]))("a")


@flow
def declared():
    charge.using(retry=graft.Retry(3, on=[Exception]))("a")


@pytest.mark.parametrize("error", [TimeoutError, graft.OutcomeUnknown, graft.NoEffect])
def test_injected_errors_are_classified_like_real_ones(error):
    for target in (awaited, declared):
        trace = "\n".join(play(target, mock={charge: {"errors": [error]}}).story)
        assert ("an operator resolves" in trace) == (error is not graft.NoEffect), trace
