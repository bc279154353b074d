"""Anomalies and estimates, from the history of a real engine with a manual clock."""

import pytest

from graft.api.inspection import AssessmentQuery
from graft.api.starts import Start
from graft.engine.commands import PauseRun
from graft.errors import UnknownRun
from graft.service.local import LocalService
from graft.statuses import CACHED
from tests.service.anomalies.member import STEP
from tests.support.images import image

MAP = f'{STEP}for_each = "${{ range(2) }}"\nmax_parallel = 1\n'
CHAIN = f'{STEP}[nodes.b]\nrun = "b"\nneeds = ["a"]\n'


@pytest.mark.parametrize("status", ["succeeded", "failed"])
async def test_slow_step_is_flagged_while_running_and_afterwards(member, status):
    await member.run(times=5)
    await member.start()
    await member.elapse("a", 29)
    assert await member.messages() == []
    await member.elapse("a", 2)
    before = image(member.host.engine.state)
    assert await member.messages() == ["a has been running for 31.0s (usually 10.0s)"]
    assert image(member.host.engine.state) == before
    assert await member.seconds_left() is None
    await member.finish("a", 19, status)
    assert await member.messages() == ["a took 50.0s (usually 10.0s)"]


async def test_short_history_edited_node_and_other_namespace_have_no_baseline(member):
    await member.run(times=4)
    await member.run(STEP, {"a": 50})
    assert await member.messages() == []
    await member.run(STEP.replace('"a"', '"edited"'), {"a": 50})
    assert await member.messages() == []
    await member.run(CHAIN, {"a": 50, "b": 50})
    assert await member.messages() == ["a took 50.0s (usually 10.0s)"]
    other = LocalService(member.runs, namespace="other")
    run_id = await other.start_run(Start(member.plan(STEP), {}, member.base))
    assert (await other.inspect(AssessmentQuery(run_id))).baseline_runs == 0
    with pytest.raises(UnknownRun):
        await other.inspect(AssessmentQuery(member.run_id))


async def test_cache_hits_and_failures_are_not_baselines(member):
    await member.run(times=5, source="not cached: too large")
    await member.run(STEP, {"a": 0}, times=6, source=f"{CACHED}r")
    await member.run(STEP, {"a": 0}, times=6, status="failed")
    await member.run(STEP, {"a": 50})
    assert await member.messages() == ["a took 50.0s (usually 10.0s)"]


async def test_queueing_lost_attempts_and_retries_do_not_add_up(member):
    await member.run(CHAIN, {"a": 10, "b": 10}, times=5)
    run_id = await member.start(CHAIN)
    await member.runs.pause(run_id)
    await member.finish("a", 10)
    member.clock.seconds += 500
    assert await member.seconds_left() is None
    await member.runs.resume(run_id)
    await member.finish("b", 500, "lost")
    await member.finish("b", 25, "failed")
    await member.runs.retry(run_id)
    assert await member.seconds_left() == 10
    await member.finish("b", 25)
    assert await member.messages() == []


async def test_downtime_is_not_slowness(member):
    await member.run(times=5)
    run_id = await member.start()
    await member.elapse("a", 500)
    assert (await member.runs.assess(run_id, None)).anomalies == ()
    await member.host.propose(PauseRun(6, "interrupted", 0, **member.host.stamp()))
    await member.finish("a", 0)
    assert await member.messages() == []


async def test_upgrade_discards_attempts_of_the_replaced_definition(member):
    await member.run(times=5)
    await member.run(STEP.replace('"a"', '"old"'), {"a": 50}, status="failed")
    await member.runs.upgrade(member.run_id, member.plan(STEP))
    await member.finish("a", 10)
    assert await member.messages() == []


async def test_map_is_compared_by_its_slowest_item(member):
    await member.run(MAP, {"a[0]": 1, "a[1]": 10}, times=6)
    assert await member.messages() == []
    await member.run(MAP, {"a[0]": 50, "a[1]": 40})
    assert await member.messages() == ["a[0] took 50.0s (usually 10.0s)"]


async def test_loop_in_a_mapped_group(member):
    flow = '[nodes.g]\nfor_each = [1]\n[nodes.g.nodes.a]\nrun = "a"\nrepeat = { until = "${ a.out == \'\' }", max = 3 }'
    await member.run(flow, {"g[0]/a[0]": 10}, times=5)
    await member.start(flow)
    await member.finish("g[0]/a[0]", 10, value="again")
    await member.finish("g[0]/a[1]", 50)
    assert [(anomaly.node, anomaly.path) for anomaly in (await member.assess()).anomalies] == [("g/a", "g[0]/a[1]")]


async def test_undo_has_a_separate_baseline(member):
    flow = CHAIN.replace('run = "a"', 'run = "a"\nundo = { run = "a" }')
    for seconds in (10, 10, 10, 10, 10, 50):
        await member.start(flow)
        await member.finish("a", 1)
        await member.finish("b", 1, "failed")
        assert await member.seconds_left() is None
        await member.finish("a.undo", seconds)
    assert await member.messages() == ["a.undo took 50.0s (usually 10.0s)"]


async def test_result_size(member):
    await member.run(times=5, value="x" * 2046)
    for size, expected in ((0, "2 B"), (20480, "20 KiB")):
        await member.run(value="x" * size)
        assert await member.messages() == [f"a returned {expected} (usually 2.0 KiB)"]


async def test_item_count_scales_the_estimate_up_to_the_size_limit(member):
    await member.run(MAP, {"a[0]": 10, "a[1]": 10}, times=5)
    await member.start(MAP.replace("2", "8"))
    await member.finish("a[0]", 10)
    assert (await member.messages(), await member.seconds_left()) == (["a has 8 items (usually 2)"], 70)
    await member.start(MAP.replace("2", "6000"))
    await member.elapse("a[0]", 50)
    assert (await member.messages(), await member.seconds_left()) == (["a has 6,000 items (usually 2)"], None)
    assert (await member.assess()).is_partial


async def test_estimate_follows_the_longest_path(member):
    flow = f'{CHAIN}[nodes.g.nodes.side]\nrun = "side"\n[finally.last]\nrun = "last"'
    await member.run(flow, {"a": 10, "g/side": 5, "b": 15, "last": 3}, times=5)
    assert await member.seconds_left() is None
    await member.start(flow)
    await member.elapse("a", 4)
    assert await member.seconds_left() == 6 + 20 + 3
    await member.finish("a", 0)
    await member.finish("b", 1)
    assert await member.seconds_left() == 10 + 3


async def test_failure_jump_is_flagged_once_among_concurrent_runs(member):
    await member.run(times=22)
    run_ids, messages = [await member.start() for _ in range(6)][::-1], []
    for member.run_id in run_ids:
        await member.finish("a", 1, "failed")
    for member.run_id in run_ids:
        messages.append(await member.messages())
    assert messages == [[], [], ["3 of the last 5 runs failed (usually 0%)"], [], [], []]


@pytest.mark.parametrize("count", [1, 2, 4])
async def test_estimate_of_a_map_with_a_concurrency_limit(member, count):
    flow = MAP.replace("max_parallel = 1", "concurrency = { limit = 1 }")
    await member.run(flow, {"a[0]": 10, "a[1]": 10}, times=5)
    await member.start(flow.replace("2", str(count)))
    for item in range(count):
        await member.elapse(f"a[{item}]", 4)
        assert await member.seconds_left() == 10 * (count - item) - 4
        await member.finish(f"a[{item}]", 6)


async def test_overdue_loop_has_no_estimate(member):
    flow = STEP + """repeat = { until = "a.out == ''", max = 9 }"""
    await member.run(flow, {"a[0]": 10}, times=5)
    await member.start(flow)
    await member.elapse("a[0]", 4)
    assert await member.seconds_left() == 6
    await member.finish("a[0]", 7, value="again")
    assert await member.seconds_left() is None


@pytest.mark.parametrize("nodes", [f"{STEP}concurrency.rate = '6/h'", f"concurrency.rate = '6/h'\n{STEP}"])
async def test_a_run_that_waits_for_a_key_has_no_estimate(member, nodes):
    for _ in range(5):
        member.clock.seconds += 600
        await member.run(nodes)
    await member.start(nodes)
    assert await member.seconds_left() is None
