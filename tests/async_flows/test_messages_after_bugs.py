"""New code gets the messages that a bug has kept a flow from handling, but not those that the flow has turned down."""

import pytest

from graft.api.deployments import Deploy
from graft.api.inspection import RetryQuery
from graft.api.repairs import StaleCheck
from graft.errors import RunConflict
from graft.plan import encode
from graft.service.local import LocalService
from graft.use_cases.bulk.actions import retry_action
from graft.use_cases.repairs.planner import Planner
from tests.async_flows.sites import local, steady_clock  # noqa: F401
from tests.async_flows.test_upgrades import project  # noqa: F401

# ruff: noqa: F811

INLINE = """
    await price(1).undo(price, 0)
    payment = await signal("paid")
    {}
    return payment["cents"]
"""
NESTED = """
    await price(1).undo(price, 0)
    return await receive()
"""
RECEIVE = """
    @flow
    async def receive():
        payment = await signal("paid")
        {}
        return payment["cents"]
"""
TYPO = 'payment["cnets"]'
AFTER_STEP = f"await price(2); {TYPO}"


def source(line, is_nested=False):
    return (NESTED, RECEIVE.format(line)) if is_nested else (INLINE.format(line), "")


async def fail(local, project, line, is_nested=False):
    body, rest = source(line, is_nested)
    await project.start(local, body, rest=rest)
    await local.runs.signal("r", "paid", {"cents": 1}, "first")
    assert (await local.end()).status == "failed"


async def received(local):
    """Send a second payment, and return the amount that the flow gets first."""
    await local.runs.signal("r", "paid", {"cents": 2}, "second")
    return await local.result()


@pytest.mark.matrix
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    ("line", "cents"),
    [
        (TYPO, 1),
        ('__import__("json").loads("{")', 1),  # a `raise` in a library
        ('raise ValueError("declined")', 2),
        ('assert payment["cents"] > 1', 2),
        ('await price(2); raise ValueError("declined")', 2),
    ],
)
async def test_new_code_gets_the_message_only_after_a_bug(local, project, line, cents, is_nested):
    await fail(local, project, line, is_nested)
    query = RetryQuery("r", plan=encode(local.view().plan))
    effect = await LocalService(local.runs).inspect(query)
    assert (len(effect.repeated_messages), len(effect.dropped_messages)) == ((1, 0) if cents == 1 else (0, 1))
    await project.upgrade(local, *source("pass", is_nested))
    assert await received(local) == cents


async def test_a_bulk_retry_on_new_code_announces_the_redelivery(local, project):
    await fail(local, project, TYPO)
    service = LocalService(local.runs)
    await service.deploy(Deploy(*project.compile(*source("pass"))))
    result = await retry_action("", Planner(StaleCheck()), version=0).apply(service, await service.summary("r"))
    assert [text.partition(" (")[0] for text in result.warnings] == ["run r: the retry delivers the signal `paid`"]
    assert await local.result() == 1


async def test_the_same_code_waits_for_a_new_message(local, project):
    await fail(local, project, '1 / (payment["cents"] - 1)')
    await local.runs.retry("r")
    assert await received(local) == 2


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("is_forced", [False, True])
async def test_the_user_chooses_if_a_step_has_followed_the_message(local, project, is_forced, is_nested):
    await fail(local, project, AFTER_STEP, is_nested)
    fixed = source("await price(2)", is_nested)
    wait, step = ("receive/paid", "receive/price") if is_nested else ("paid", "price-2")
    for path in (None, "price"):
        with pytest.raises(
            RunConflict, match=f": {step} started after the flow had received the signal `paid`"
        ) as stop:
            await project.upgrade(local, *fixed, path=path)
        assert f"(--from {wait})" in stop.value.hint
    await project.upgrade(local, *fixed, **{"force": True} if is_forced else {"path": wait})
    assert await received(local) == (1 if is_forced else 2)
