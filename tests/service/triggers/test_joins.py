"""Triggers on several flows, from their declaration to what `graft flows show` lists."""

import pytest

from graft.api.deployments import Deploy
from graft.api.operations import Retry
from graft.api.starts import Start
from graft.cli.render.deployments import trigger_lines
from graft.errors import RunConflict, UsageError
from graft.plan.partial_runs import isolate
from graft.plan.targets import with_targets
from graft.service.triggers import completions
from tests.support.triggers import ECHO, open_triggers

JOIN = """
flow = ["orders", "clicks"]
match = ["day"]
params.text = "${ trigger.params.day } ${ trigger.runs.orders.outputs.text }${ trigger.runs.clicks.outputs.text }"
"""
UPSTREAM = ECHO + 'params.day = { type = "string" }\n'
FAILING = UPSTREAM + 'nodes.stop.fail = "no"\n'


async def finish(triggers, name, day, text="", flow=UPSTREAM):
    await triggers.api.run(flow, f"{name}-{day}-{text}", name=name, params={"day": day, "text": text})


async def statuses(triggers):
    return {value.value: value.status for value in (await triggers.status()).values}


async def test_a_day_is_reported_once_it_is_complete_and_again_after_late_data(triggers):
    await triggers.deploy(JOIN)
    await finish(triggers, "orders", "mon", "a")
    await finish(triggers, "clicks", "tue", "x", FAILING)
    await finish(triggers, "orders", "wed", "y")
    assert await triggers.poll() == 0
    await finish(triggers, "clicks", "mon", "b")
    with pytest.raises(RunConflict, match="until the trigger f:flow"):
        await triggers.service.remove(["orders-mon-a"])
    await triggers.poll()
    await triggers.texts()
    await finish(triggers, "orders", "mon", "c")
    await triggers.poll()
    assert await triggers.texts() == ["mon ab", "mon cb"]

    # A day stays done while retention removes its runs.
    await triggers.service.remove(["clicks-mon-b"])
    lines = trigger_lines(await triggers.service.deployment("f"))
    assert lines[0] == "flow: flow clicks and orders succeeded for the same day"
    assert sorted(lines[1:4]) == [
        f"  day=mon  done  {(await triggers.run_ids())[-1]}",
        "  day=tue  failed  clicks-tue-x",
        "  day=wed  waiting for clicks",
    ]
    await finish(triggers, "orders", "mon", "d")
    assert (await statuses(triggers))["day=mon"] == "waiting"


async def test_a_first_deploy_fills_the_slots_in_batches_and_fires_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(completions, "FILL_BATCH_SIZE", 2)
    async with open_triggers(tmp_path) as triggers:
        for name, day in [("orders", "mon"), ("clicks", "mon"), ("orders", "tue"), ("orders", "wed")]:
            await finish(triggers, name, day, "a")
        await triggers.deploy(JOIN)
        await finish(triggers, "clicks", "tue", "b")
        assert "stored runs" in (await triggers.status()).waiting
    async with open_triggers(tmp_path) as triggers:
        await triggers.poll()
        assert await triggers.texts() == ["tue ab"]
        assert await statuses(triggers) == {"day=mon": "done", "day=tue": "done", "day=wed": "waiting"}


@pytest.mark.parametrize("rule", ["flow = 'orders'", "flow = 'orders'\nmatch = ['day']"])
async def test_partial_and_muted_runs_fire_nothing(triggers, rule):
    await triggers.deploy(rule)
    plan = triggers.api.compile(UPSTREAM, "orders").plan
    starts = {
        "only": Start(isolate(plan, "echo"), {"day": "a"}, run_id="only"),
        "up-to": Start(with_targets(plan, ["echo"], ["day"]), {"day": "b"}, run_id="up-to"),
        "muted": Start(plan, {"day": "c"}, run_id="muted", no_triggers=True),
    }
    for start in starts.values():
        await triggers.engine.wait(await triggers.service.start_run(start))
    for is_muted in (True, False):
        assert await triggers.poll() == 0
        await triggers.service.submit(Retry("muted", "echo", no_triggers=is_muted))
        await triggers.engine.wait("muted")
    assert await triggers.poll() == 1


async def test_a_whole_flow_fires_although_its_outputs_read_like_those_of_only(triggers):
    await triggers.deploy("flow = 'orders'")
    flow = "nodes.rows.value = 3\noutputs.rows = '${ default(rows.out, null) }'"
    await triggers.api.run(flow, "whole", name="orders")
    assert (await triggers.service.get("whole")).outputs == {"rows": 3}
    assert await triggers.poll() == 1


async def test_a_join_does_not_close_a_loop(triggers):
    await triggers.deploy("flow = ['orders', 'clicks']\nmatch = []")
    await triggers.deploy("flow = 'f'", name="orders")
    await finish(triggers, "orders", "mon")
    await finish(triggers, "clicks", "mon")
    await triggers.poll()
    await triggers.texts()
    await triggers.poll("orders")
    await triggers.texts("orders")
    assert await triggers.poll() == 0
    assert (await triggers.status()).firings[0].reason == "trigger loop: clicks -> f -> orders -> f"


@pytest.mark.parametrize(
    ("param", "problem"),
    [
        ("", "has no such param"),
        ('params.day = { type = "string", secret = true }', "declares it as secret"),
        ('params.day = { type = "list[date]" }', r"declares it as list\[date\]"),
    ],
)
async def test_a_deploy_checks_the_matched_params_of_known_flows(triggers, param, problem):
    await triggers.service.deploy(Deploy(triggers.api.compile(ECHO + param, "orders").plan, str(triggers.api.base)))
    with pytest.raises(UsageError, match=f"cannot match `day`: the flow orders {problem}"):
        await triggers.deploy(JOIN)


async def test_a_run_with_a_secret_matched_param_is_ignored_visibly(triggers):
    await triggers.deploy(JOIN)
    await finish(triggers, "orders", "hunter22", flow=ECHO + 'params.day = { type = "string", secret = true }')
    status = await triggers.status()
    assert (status.values, status.firings[0].outcome) == ((), "ignored")
