"""A flow's `concurrency` covers its runs and the calls that async flows make to it."""

import asyncio
import datetime
import enum
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import pytest

import graft
from graft import expression, flow, signal
from graft.errors import RunConflict
from graft.security.encryption import SecretCipher
from graft.worker.python.flow_coroutine import FlowCoroutine
from tests.async_flows.sites import local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import ShopError, echo, flaky, gated
from tests.support.waiting import until

# ruff: noqa: F811, ASYNC120

BY_ACCOUNT = {"key": expression("params.account")}


@flow(concurrency=BY_ACCOUNT)
async def deposit(gate: str, account: str = "a"):
    return await gated(gate)


@flow(concurrency={"when_full": "reject"})
async def rejecting(gate: str):
    return await gated(gate)


@flow(concurrency={"when_full": "cancel_running"})
async def latest(gate: str):
    return await gated(gate)


@flow(concurrency=BY_ACCOUNT)
def dag_deposit(gate: str, account: str = "a"):
    return gated(gate)


@flow
async def caller(callee: str, gate: str, own: dict | None = None):
    options = {} if own is None else {"concurrency": own}
    try:
        return await globals()[callee](gate, name="call", **options)
    except graft.StepFailed as error:
        return f"{type(error).__name__} {error.type}"


async def enter(site, kind, callee, name, **params):
    """Start a run of a flow, or a run that calls it. The run and its gate have the same name."""
    if kind == "run":
        await site.start(callee, name, gate=name)
    else:
        await site.start(caller, name, callee=callee.__name__, gate=name, **params)


async def queued_reason(site, kind, name):
    if kind == "run":
        return site.view(name).reason
    return (await site.reach("call", "queued", run_id=name)).reason


def keys(site):
    return [(key.name, key.holders, key.waiting) for key in site.runs.resources() if key.kind == "key"]


PAIRS = pytest.mark.parametrize(("holder", "newcomer"), [("run", "call"), ("call", "run"), ("call", "call")])


@PAIRS
async def test_a_newcomer_waits_for_the_holder_across_a_crash(site, holder, newcomer):
    await enter(site, holder, deposit, "old")
    await until(lambda: probe.calls)
    await enter(site, newcomer, deposit, "new")
    name = {"run": "run old", "call": "old/call"}[holder]
    assert f"the key `deposit:a` is held by {name}" in await queued_reason(site, newcomer, "new")
    await site.crash()
    assert keys(site) == [("deposit:a", (name.removeprefix("run "),), 1)]
    probe.open("new", "old")
    assert [await site.result("old"), await site.result("new")] == ["old", "new"]
    assert probe.calls[-3:] == ["old stopped", "new", "new stopped"]
    assert keys(site) == []


@PAIRS
async def test_reject_acts_on_the_newcomer(local, holder, newcomer):
    await enter(local, holder, rejecting, "old")
    await until(lambda: probe.calls)
    if newcomer == "run":
        with pytest.raises(RunConflict, match="run old has the key `rejecting`"):
            await enter(local, newcomer, rejecting, "new")
    else:
        await enter(local, newcomer, rejecting, "new")
        assert await local.result("new") == "Rejected rejected"
    probe.open("old")
    assert await local.result("old") == "old"


@PAIRS
async def test_cancel_running_acts_on_the_holder(local, holder, newcomer):
    await enter(local, holder, latest, "old")
    await until(lambda: probe.calls)
    probe.open("new")
    await enter(local, newcomer, latest, "new")
    assert await local.result("new") == "new"
    assert probe.calls == ["old", "old stopped", "new", "new stopped"]
    if holder == "run":
        assert (await local.end("old")).status == "cancelled"
    else:
        assert await local.result("old") == "StepFailed cancelled"


async def test_a_called_dag_acquires_its_key(local):
    await enter(local, "run", dag_deposit, "old")
    await enter(local, "call", dag_deposit, "new")
    assert "held by run old" in await queued_reason(local, "call", "new")


@flow
async def payroll():
    return await deposit.map(["one", "two", "three"], account="a") + [await deposit("other", "b")]


async def test_siblings_wait_for_each_other(local):
    await local.start(payroll)
    await until(lambda: probe.calls and keys(local) == [("deposit:a", ("r/deposit",), 2)])
    probe.open("one", "two", "three", "other")
    assert await local.result() == ["one", "two", "three", "other"]
    assert probe.calls[:6] == ["one", "one stopped", "two", "two stopped", "three", "three stopped"]


@flow(concurrency={"when_full": "reject"})
async def countdown(n: int):
    return await countdown(n - 1) if n else await gated("bottom")


@flow
async def outside():
    return await countdown(2)


@pytest.mark.parametrize(("entry", "params", "holder"), [(countdown, {"n": 2}, "r"), (outside, {}, "r/countdown")])
async def test_a_call_skips_the_key_of_its_run_or_an_enclosing_call(local, entry, params, holder):
    await local.start(entry, **params)
    await until(lambda: probe.calls)
    assert keys(local) == [("countdown", (holder,), 0)]
    probe.open("bottom")
    assert await local.result() == "bottom"


# A call with its own `concurrency`


async def test_a_call_holds_its_own_key_while_it_waits_for_that_of_the_flow(local):
    await enter(local, "run", deposit, "old")
    for name in ("first", "second"):
        await enter(local, "call", deposit, name, own={"limit": 1})
        await local.reach("call", "queued", run_id=name)
    await enter(local, "call", deposit, "third", own={"when_full": "reject"})
    assert await local.result("third") == "Rejected rejected"
    await local.crash()
    assert keys(local) == [("caller/call", ("first/call",), 1), ("deposit:a", ("old",), 1)]
    probe.open("old", "first", "second")
    assert await local.result("second") == "second"
    assert probe.calls[-4:] == ["first", "first stopped", "second", "second stopped"]


async def test_a_rejected_call_releases_its_own_key(local):
    await enter(local, "run", rejecting, "old")
    await enter(local, "call", rejecting, "new", own={"limit": 1})
    assert await local.result("new") == "Rejected rejected"
    assert keys(local) == [("rejecting", ("old",), 0)]


# Computed keys


class Tier(enum.Enum):
    GOLD = "gold"


@dataclass
class Order:
    id: uuid.UUID
    tier: Tier
    day: datetime.date


ID = "12345678-1234-5678-1234-567812345678"
KEY_PARTS = ["order.id", "order.tier", "order.day", "path", "amount", "zone"]


@flow(concurrency={"key": expression(" + ".join(["run.name", *(f"str(params.{part})" for part in KEY_PARTS)]))})
async def typed(order: Order, path: Path, amount: float, zone: str = "eu"):
    await signal("go")


@flow
async def typed_caller():
    await typed(Order(uuid.UUID(ID), Tier.GOLD, datetime.date(2030, 1, 2)), Path("/a/b"), 1)


async def test_typed_values_and_defaults_give_the_key_of_a_run(local):
    await local.start(typed, "old", order={"id": ID, "tier": "gold", "day": "2030-01-02"}, path="/a/b", amount=1)
    await local.start(typed_caller)
    await until(lambda: sum(len(holders) + waiting for _, holders, waiting in keys(local)) == 2)
    assert [key[1:] for key in keys(local)] == [(("old",), 1)]


Token = Annotated[str, graft.Param(secret=True)]


@flow(concurrency={"key": expression("params.token")})
async def login(token: Token):
    await signal("go")


@flow
async def secret_caller(token: Token, is_declared: bool = True):
    await (login(token) if is_declared else deposit("gate", token))


async def test_a_secret_key_is_the_same_digest_as_for_a_run(local):
    local.node.member.host.values.cipher = SecretCipher("key")
    await local.start(login, "old", token="hunter2-hunter2")
    await local.start(secret_caller, token="hunter2-hunter2")
    await local.reach("login", "queued")
    ((name, holders, _),) = keys(local)
    assert "hunter2" not in name
    assert holders == ("old",)


async def test_a_key_must_not_reveal_a_secret_of_the_caller(local):
    local.node.member.host.values.cipher = SecretCipher("key")
    error = await local.fail(secret_caller, token="hunter2-hunter2", is_declared=False)
    assert "the param `account` of `deposit` contains a secret" in error.title


# Operations


@flow(concurrency={"limit": 1})
async def fragile(name: str):
    await echo(f"{name} starts")
    await flaky(name)
    await gated(name)


@flow
async def both():
    results = await asyncio.gather(fragile("one"), fragile("two"), return_exceptions=True)
    for result in results:
        if isinstance(result, ShopError):
            raise result


async def test_a_retry_reopens_only_as_many_calls_as_the_key_allows(local):
    await local.fail(both)
    probe.calls.clear()
    probe.open("fixed")
    await local.runs.retry("r")
    await until(lambda: keys(local) == [("fragile", ("r/fragile",), 1)])
    probe.open("one", "two")
    await local.result()
    assert probe.calls == ["one", "one", "one stopped", "two starts", "two", "two", "two stopped"]


@flow
async def single():
    await fragile("one")


@pytest.mark.parametrize("path", [None, "fragile/gated"])
async def test_a_retry_needs_the_key_of_the_call_that_it_continues(local, path):
    if path:
        probe.open("fixed", "one")
    await local.end(await local.start(single))
    probe.open("fixed", "one")
    await local.start(fragile, "other", name="other")
    with pytest.raises(RunConflict, match="run other has the key `fragile`"):
        await local.runs.retry("r", path)
    probe.open("other")
    await local.result("other")
    await local.runs.retry("r", path)
    await local.result()
    assert probe.calls.count("one starts") == 1


@flow(concurrency={"limit": 1})
async def restarting(gate: str, rounds: int = 1):
    if rounds:
        graft.restart(gate=gate, rounds=rounds - 1)
    return await gated(gate)


async def test_a_call_keeps_its_key_when_it_restarts(local):
    await enter(local, "call", restarting, "old")
    await until(lambda: probe.calls)
    assert keys(local) == [("restarting", ("old/call",), 0)]


async def test_a_paused_run_keeps_its_key_and_lets_others_pass_its_waiting_call(local):
    await enter(local, "call", deposit, "old")
    await until(lambda: probe.calls)
    for name in ("paused", "new"):
        await enter(local, "call", deposit, name)
        await local.reach("call", "queued", run_id=name)
    await local.runs.pause("old")
    await local.runs.pause("paused")
    assert "run old is paused: resume or cancel it" in await queued_reason(local, "call", "new")
    probe.open("old", "paused", "new")
    await local.runs.unpause("old")
    assert await local.result("new") == "new"
    await local.runs.unpause("paused")
    assert await local.result("paused") == "paused"


@flow
async def impatient():
    with graft.move_on_after(5):
        await deposit("never")
    return "gave up"


async def test_a_timeout_takes_a_call_out_of_the_queue(local):
    await enter(local, "run", deposit, "holder")
    assert await local.run(impatient) == "gave up"
    assert ("deposit:a", ("holder",), 0) in keys(local)


# Where it does not apply


@pytest.fixture
def warnings(monkeypatch):
    written = []
    monkeypatch.setattr(FlowCoroutine, "warn", lambda _, text: written.append(text))
    return written


@flow
def dag_caller(gate: str):
    return deposit(gate)


async def test_an_awaited_dag_must_not_drop_the_key_of_its_sub_flow(local):
    await enter(local, "call", dag_caller, "old")
    assert "`deposit` has no effect in a sub-flow of a DAG" in (await local.end("old")).error.title


# Deadlocks


@flow(concurrency={"limit": 1})
async def greedy(is_child: bool = False):
    if not is_child:
        await graft.arun(greedy, {"is_child": True}, id="child")


async def test_a_run_that_awaits_a_run_with_its_key_is_reported_as_deadlocked(local):
    await local.start(greedy)
    step = await until(lambda: next((step for step in local.steps().values() if "deadlock" in step.reason), None))
    assert step.reason.endswith("deadlock: that run needs the key `greedy`, held by run r; cancel one of them")
    assert "held by run r; deadlock: the holder waits for this run" in local.view("child").reason


@flow(concurrency=BY_ACCOUNT)
async def transfer(account: str, to: str = ""):
    if to:
        await signal("go")
        await transfer(to)


async def test_calls_that_need_each_others_keys_are_reported_as_deadlocked(local):
    await local.start(transfer, "ab", account="a", to="b")
    await local.start(transfer, "ba", account="b", to="a")
    await local.runs.signal("ab", "go")
    assert "deadlock" not in (await local.reach("transfer", "queued", run_id="ab")).reason
    await local.runs.signal("ba", "go")
    step = await local.reach("transfer", "queued", run_id="ba")
    assert "held by run ab; deadlock: the holder waits for this call" in step.reason
    await local.runs.cancel("ba")
    await local.result("ab")


# Shared pools


@flow(resources={"api": {"limit": 1, "shared": True}})
async def signup(gate: str):
    return await gated(gate, uses={"api": 1})


@flow(resources={"api": {"limit": 3, "shared": True}})
async def renewal(gate: str):
    return await gated(gate, uses={"api": 1})


@flow
async def starter(gate: str):
    return await graft.arun(signup, {"gate": gate}, id="child")


@pytest.mark.parametrize("holder", ["run", "call", "started run"])
async def test_flows_share_a_pool_at_the_lowest_limit(local, holder):
    if holder == "started run":
        await local.start(starter, "old", gate="old")
    else:
        await enter(local, holder, signup, "old")
    await until(lambda: probe.calls)
    await enter(local, "run", renewal, "new")
    reason = (await local.reach("gated", "queued", run_id="new")).reason
    assert reason.startswith("waits for pool `shared.api`: 1 of 1 held by ")
    assert "; the limit is that of the flow signup in run " in reason
    await local.crash()
    assert [(pool.name, pool.limit) for pool in local.runs.resources()] == [("shared.api", 1)]
    probe.open("old")
    await local.result("old")
    assert [(pool.name, pool.limit) for pool in local.runs.resources()] == [("shared.api", 3)]
