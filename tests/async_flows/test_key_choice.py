"""The idempotency keys of an async flow after a restore or a forced failover, which both apply `ForceFailover`."""

import pytest

import graft
from graft import flow, signal
from graft.engine.commands import ForceFailover, UnpauseRun
from graft.errors import RunConflict, UsageError
from graft.statuses import NEEDS_KEYS
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo, flaky, gated, key_of, revert
from tests.support.waiting import until

# ruff: noqa: F811


async def fail_over(site):
    host = site.node.member.host
    await host.propose(ForceFailover(**host.stamp()))
    await site.crash()


async def lose_history(site):
    """Force a failover, and end the review of the run if that paused it."""
    await fail_over(site)
    if site.view().paused:
        await site.runs.unpause("r")


async def send(site, *messages):
    for message in messages:
        await site.runs.signal("r", "deposit", message)


async def wait_for_pause(site):
    await until(lambda: site.view().reason.endswith(NEEDS_KEYS))


def keys():
    """Return the keys that steps have used, with `~new` in place of the random part of a new one."""
    used = [call for call in probe.calls if "r:" in str(call)]
    return [
        call[: call.index("~r")] + "~new" + call[call.index("~r") + 10 :] if "~r" in call else call for call in used
    ]


@flow
async def account():
    while message := await signal("deposit", timeout="1h"):
        if message == "slow":
            await gated("slow")
        await key_of(message)
        if message == "fail":
            await flaky("ship")


@pytest.mark.parametrize(("choice", "suffix"), [("old", ""), ("new", "~new")])
async def test_a_run_pauses_before_it_acts_on_a_message(site, eviction, choice, suffix):
    await site.start(account)
    await send(site, "a")
    await site.reach("deposit-2")
    await lose_history(site)
    assert not site.view().paused
    await send(site, "b", "c", None)
    await wait_for_pause(site)
    await site.crash()
    for operation in (site.runs.unpause, site.runs.resume):
        with pytest.raises(RunConflict, match="needs a choice of idempotency keys"):
            await operation("r")
    assert keys() == ["r:key_of"]
    await site.runs.choose_keys("r", choice)
    await site.result()
    assert keys() == ["r:key_of", f"r:key_of-2{suffix}", f"r:key_of-3{suffix}"]


@pytest.mark.parametrize("is_early", [False, True])
async def test_the_messages_in_the_backup_keep_their_keys(local, is_early):
    await local.start(account)
    await send(local, "slow", "buffered")
    await local.reach("gated", "running")
    await lose_history(local)
    if is_early:
        await local.runs.choose_keys("r", "new")
    await send(local, "new", None)
    probe.open("slow")
    if not is_early:
        await wait_for_pause(local)
        await local.runs.choose_keys("r", "new")
    await local.result()
    assert keys() == ["r:key_of", "r:key_of-2", "r:key_of-3~new"]


@flow
async def bills():
    async def bill():
        await gated("month")
        await key_of("bill")

    async with graft.open_nursery() as nursery:
        nursery.start_soon(bill)
        await key_of(await signal("deposit"))


async def test_a_call_for_an_earlier_event_keeps_its_key(local):
    await local.start(bills)
    await lose_history(local)
    await local.reach("gated", "running")
    await local.runs.choose_keys("r", "new")
    await local.runs.pause("r")
    probe.open("month")
    await local.reach("gated", "succeeded")
    await send(local, "a")
    await local.runs.unpause("r")
    await local.result()
    assert sorted(keys()) == ["r:key_of", "r:key_of-2~new"]


async def test_the_choice_can_change_from_old_to_new_but_not_back(local):
    await local.start(account)
    with pytest.raises(RunConflict, match="no idempotency keys to choose"):
        await local.runs.choose_keys("r", "new")
    await lose_history(local)
    with pytest.raises(UsageError, match="expected the keys old or new"):
        await local.runs.choose_keys("r", "both")
    await local.runs.choose_keys("r", "old")
    await send(local, "slow", "repeated")
    with pytest.raises(RunConflict, match="other idempotency keys were chosen"):
        await local.runs.choose_keys("r", "new")
    await local.runs.choose_keys("r", "new", force=True)
    await send(local, "new")
    probe.open("slow")
    await local.reach("deposit-4")
    assert keys() == ["r:key_of", "r:key_of-2", "r:key_of-3~new"]
    with pytest.raises(RunConflict, match="already uses its new"):
        await local.runs.choose_keys("r", "old", force=True)


async def test_a_retry_keeps_each_key_and_another_failover_asks_again(local):
    await local.start(account)
    await send(local, "a")
    await local.reach("deposit-2")
    await lose_history(local)
    await local.runs.choose_keys("r", "new")
    await send(local, "fail")
    await local.end()
    first = [call for call in probe.calls if call.startswith("r:")]
    await lose_history(local)
    probe.calls.clear()
    probe.open("fixed")
    await local.runs.retry("r", "key_of")
    await local.runs.unpause("r")
    await send(local, "b", None)
    await wait_for_pause(local)
    await local.runs.choose_keys("r", "new")
    await local.result()
    assert keys() == ["r:key_of", "r:key_of-2~new", "r:key_of-3~new"]
    second = [call for call in probe.calls if call.startswith("r:")]
    assert second[:2] == first
    assert second[2][-10:] != first[1][-10:]


@flow
def books(label: str):
    return key_of(label)


@flow
async def saga():
    await echo("first").undo(revert)
    await books(await signal("deposit"))
    await key_of().undo(revert)
    await flaky("ship")


async def test_new_keys_reach_sub_flows_and_undone_steps_after_the_review_of_a_saga(local):
    await local.start(saga)
    await local.reach("deposit")
    await fail_over(local)
    await send(local, "a")
    await local.runs.choose_keys("r", "new")
    assert "may have undone" in local.view().reason
    await local.runs.unpause("r")
    await local.end()
    probe.open("fixed")
    await local.runs.retry("r")
    await local.runs.unpause("r")
    await send(local, "a")
    await local.result()
    assert keys() == ["r:books/key_of~new", "r:key_of~new", "undo r:key_of~new", "r:books/key_of~new", "r:key_of~new~2"]


async def test_neither_a_timeout_nor_an_unpause_delivers_the_message(local):
    await local.start(account)
    await local.reach("deposit")
    await lose_history(local)
    await send(local, "a")
    await wait_for_pause(local)
    await local.crash(downtime=7200)
    await send(local, None)
    host = local.node.member.host
    await host.propose(UnpauseRun(1, **host.stamp()))
    assert local.view().reason.endswith(NEEDS_KEYS)
    await local.runs.choose_keys("r", "new")
    await local.result()
    assert keys() == ["r:key_of~new"]


async def test_a_message_stays_withheld_through_another_failover_and_its_review(local):
    await local.start(account)
    await local.reach("deposit")
    await lose_history(local)
    await send(local, "a", None)
    await wait_for_pause(local)
    await lose_history(local)
    assert local.view().reason.endswith(NEEDS_KEYS)
    await local.runs.choose_keys("r", "new")
    await local.result()
    assert keys() == ["r:key_of~new"]


async def test_a_cancelled_run_does_not_act_on_the_message(local):
    await local.start(account)
    await local.reach("deposit")
    await lose_history(local)
    await send(local, "a")
    await local.runs.cancel("r")
    assert (await local.end()).status == "cancelled"
    assert keys() == []


@flow
def handles_one():
    return key_of(signal("deposit"))


@flow
async def delegates():
    await handles_one()


async def test_new_keys_are_refused_for_the_message_of_a_dag_that_has_started(local):
    await local.start(delegates)
    await local.reach("handles_one/deposit")
    await lose_history(local)
    await local.runs.choose_keys("r", "new")
    await send(local, "a")
    await wait_for_pause(local)
    with pytest.raises(RunConflict, match="cannot change"):
        await local.runs.choose_keys("r", "new")
    await local.runs.choose_keys("r", "old")
    await local.result()
    assert keys() == ["r:handles_one/key_of"]


async def test_a_dag_does_not_pause(local):
    await local.start(handles_one)
    await lose_history(local)
    await send(local, "a")
    assert await local.result() == "r:key_of"


@flow
async def own_keys():
    while await signal("deposit"):
        await echo(graft.uuid4())


@pytest.mark.parametrize("choice", ["old", "new"])
async def test_random_numbers_change_with_the_keys(local, eviction, monkeypatch, choice):
    monkeypatch.setattr("graft.worker.kinds.async_flows.FlowCoroutine.new_seed", lambda _: 7)
    await local.start(own_keys, "lost")
    for message in ("a", "b", "c", None):
        await local.runs.signal("lost", "deposit", message)
    await local.result("lost")
    await local.start(own_keys)
    await send(local, "a")
    await local.reach("deposit-2")
    await lose_history(local)
    await local.runs.choose_keys("r", choice)
    await send(local, "b", "c", None)
    await local.result()
    lost, restored = probe.calls[:3], probe.calls[3:]
    assert restored[0] == lost[0]
    assert len({*lost, *restored}) == {"old": 3, "new": 5}[choice]
