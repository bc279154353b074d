"""Triggers on the completion of another flow."""

import pytest

from graft.engine.driver.large_decisions import LargeDecisions
from graft.errors import RunConflict, StoreCorrupt
from graft.service.maintenance.retention import removal_command
from graft.service.triggers.firing import ActiveTrigger
from graft.service.triggers.polling import CompletionSource
from tests.support.triggers import ECHO, ONE_AT_A_TIME, open_triggers
from tests.support.waiting import until

RULE = "flow = 'up'\nparams.text = '${ trigger.run_id } ${ trigger.outputs.text }'\n"


async def finish(triggers, run_id="r", flow=ECHO, **params):
    return await triggers.api.run(flow, run_id, name="up", params=params)


async def test_completions_wait_for_a_watcher_and_pin_their_runs(tmp_path):
    async with open_triggers(tmp_path) as triggers:
        await finish(triggers, "before")
        await triggers.deploy(RULE)
        await finish(triggers, "z", text="1")
        await finish(triggers, "a", text="2")
        await finish(triggers, "failed", "nodes.a.fail = 'no'")
    async with open_triggers(tmp_path) as triggers:
        await triggers.deploy(RULE, "version = '2'\n" + ECHO)
        assert (await triggers.status()).pending == 2
        with pytest.raises(RunConflict, match="until the trigger f:flow"):
            await triggers.service.remove(["z"])
        pruning = removal_command([triggers.host.view.run_by_id("z")])
        assert (await triggers.host.propose(pruning)).result == []
        assert [await triggers.poll(), await triggers.poll()] == [2, 0]
        await triggers.service.remove(["z"])
        await finish(triggers, "z", text="3")
        await triggers.poll()
        assert await triggers.texts() == ["z 1", "a 2", "z 3"]


async def test_event_of_a_deposed_leader_is_a_duplicate(triggers):
    await triggers.deploy(RULE)
    await finish(triggers)
    trigger = ActiveTrigger(triggers.host, "f:flow")
    [event] = [event async for event in CompletionSource(trigger).events()]
    await triggers.poll()
    await triggers.remove_runs()
    assert (await trigger.fire(event)).outcome == "duplicate"
    assert await triggers.run_ids() == []


async def test_loop_ends_before_a_flow_repeats(triggers):
    for name, source in [("f", "up"), ("g", "f"), ("up", "g")]:
        await triggers.deploy(f"flow = '{source}'", name=name)
    await finish(triggers)
    for name in ("f", "g", "up"):
        await triggers.poll(name)
        assert await triggers.texts(name) == [""]
    assert (await triggers.status("up")).firings[0].reason == "trigger loop: up -> f -> g -> up"


async def test_each_generation_is_an_event_and_hooks_are_not(triggers):
    await triggers.deploy("flow = 'up'\nstatus = ['failed', 'succeeded']\nparams.text = '${ trigger.status }'")
    await finish(triggers, flow="nodes.a.run = 'test -e fixed'\non.failure.run = 'touch fixed'")
    await triggers.engine.wait("r~1")
    for path in (None, "a"):
        await triggers.engine.retry("r", path)
        await triggers.engine.wait("r")
    await triggers.poll()
    assert await triggers.texts() == ["failed", "succeeded"]
    assert "was reopened" in (await triggers.status()).firings[1].reason


async def test_secret_params_are_not_passed_on(triggers):
    await triggers.deploy("flow = 'up'\nparams.text = '${ json(trigger.params) }'")
    await finish(triggers, flow=ECHO + "params.key = { type = 'string', secret = true }", text="a", key="hunter22")
    await triggers.poll()
    assert await triggers.texts() == ['{"text":"a"}']


LARGE = ECHO + 'outputs.large = "${ echo.out * 2000000 }"'


async def test_large_output_is_read_up_to_the_limit_on_params(triggers):
    rule = "flow = 'up'\nwhen = 'len(trigger.outputs.large) > 9'\nparams.text = '${ trigger.outputs.large }'"
    await triggers.deploy(rule)
    await triggers.deploy(rule.replace("large }", "large * 3 }"), name="g")
    await finish(triggers, flow=LARGE, text="x")
    await triggers.poll()
    await triggers.poll("g")
    assert [text.count("x") for text in await triggers.texts()] == [2_000_000]
    assert "the params exceed 4" in (await triggers.status("g")).firings[0].reason


async def test_completion_waits_while_its_large_output_is_unavailable(triggers, monkeypatch):
    def unavailable(self, sha256):
        raise StoreCorrupt("no reachable member has it")

    await triggers.deploy("flow = 'up'\nparams.text = '${ len(trigger.outputs.large) } bytes'")
    await finish(triggers, flow=LARGE, text="x")
    with monkeypatch.context() as patch:
        patch.setattr(LargeDecisions, "read", unavailable)
        await triggers.poll()
    assert (await triggers.status()).problem == "no reachable member has it"
    await triggers.poll()
    assert await triggers.texts() == ["2000000 bytes"]


async def test_following_another_flow_releases_pending_runs(triggers):
    await triggers.deploy(RULE)
    await finish(triggers)
    await triggers.deploy("flow = 'other'")
    assert await triggers.poll() == 0
    assert await triggers.service.remove(["r"]) == ["r"]


async def test_interrupted_triggered_run_resumes_with_the_scheduler(tmp_path):
    async with open_triggers(tmp_path) as triggers:
        await triggers.deploy(RULE, ONE_AT_A_TIME)
        await finish(triggers)
        await triggers.poll()
    async with open_triggers(tmp_path) as triggers:
        assert await until(triggers.engine.interrupted) == await triggers.run_ids()
        triggers.host.start_schedules()
        await until(lambda: not triggers.engine.interrupted())
