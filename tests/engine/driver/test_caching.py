"""Sharing and expiry of cached results in a cluster."""

from __future__ import annotations

from pathlib import Path

import trio

from graft.api.starts import Start
from graft.engine.commands import RegisterPlan, RemoveRuns, StartRun
from graft.engine.driver.state.cache_misses import explain_cache_miss
from graft.engine.driver.state.cached_results import cached_views, results_to_compare
from graft.engine.registries.cache import node_prefix
from graft.ids import KeyParts
from graft.member.embedded.engine import open_embedded
from graft.plan import encode, plan_hash
from graft.worker.assignment import Assignment, CacheHit, Outcome
from graft_dsl import compile_text
from tests.engine.driver.heap import Process, World
from tests.support.waiting import pause

FLOW = """
graft = 1
name = "prices"

[params.day]
default = 1

[nodes.fetch]
run = "fetch"
cache = "TTL"

[outputs]
price = "${ fetch.out }"
"""


def perform(assignment: Assignment) -> tuple[float, Outcome]:
    """Simulate a worker that uses the `day` param as its cache key."""
    key: KeyParts = (("inputs", bytes([assignment.lookup("params")["day"]])),)
    answers: list[CacheHit | None] = []
    assert assignment.recall is not None
    assignment.recall(key, answers.append)
    (response,) = answers
    if response is not None:
        return 0.001, Outcome("succeeded", response.value, source=response.source)
    return 1.0, Outcome("succeeded", b'"%s"' % assignment.run_id.encode(), cache_key=key)


class Prices:
    """A three-member cluster that executes runs sequentially."""

    def __init__(self, ttl: str = "1h", worker=perform) -> None:
        self.world = World("abc", worker)
        plan = compile_text(FLOW.replace("TTL", ttl), filename="flow.toml", base=Path("/")).plan
        self.plan = plan_hash(plan)
        assert self.world.request(RegisterPlan(encode(plan))).refused is None

    def run(self, run_id: str, day: int = 1, *, no_cache: bool = False) -> tuple[bytes | None, str]:
        """Run the flow and return the step's result and its source."""
        run = self.world.request(StartRun(run_id, self.plan, b'{"day":%d}' % day, no_cache=no_cache)).result
        self.world.run_until(lambda: all(run not in member.half.engine.state.runs for member in self.members))
        view = self.members[0].half.view
        step = view.step(run, 0, 0)
        assert step is not None
        return view.out(run, 0, 0), step.reason

    @property
    def members(self) -> list[Process]:
        return [process for process in self.world.processes.values() if process.alive]


def test_cache_is_shared_between_members() -> None:
    prices = Prices()
    assert prices.run("r1") == (b'"r1"', "")
    ((first, _),) = prices.world.steps
    prices.world.crash(prices.world.processes[first])
    value, reason = prices.run("r2")
    assert (value, reason.partition(",")[0]) == (b'"r1"', "taken from r1/fetch")
    assert prices.world.steps[-1][0] != first
    assert prices.run("r3", day=2) == (b'"r3"', "")
    assert prices.run("r4", no_cache=True) == (b'"r4"', "")
    assert prices.run("r5")[0] == b'"r4"', "what it gave is kept all the same"
    assert len({member.half.engine.state_hash() for member in prices.members}) == 1
    view = prices.members[0].half.view
    assert [(cached.run_id, cached.node) for cached in cached_views(view, "prices", 9)] == [
        ("r4", "prices/fetch"),
        ("r3", "prices/fetch"),
    ]


def test_result_outlives_its_run_and_expires_with_ttl() -> None:
    prices = Prices(ttl="1m")
    prices.run("r1")
    (no,) = (run.no for run in prices.members[0].half.view.heads())
    assert prices.world.request(RemoveRuns(((no, 1),))).result == [no]
    assert prices.run("r2")[0] == b'"r1"'
    done = prices.world.now + 60
    prices.world.after(60, lambda: None)
    prices.world.run_until(lambda: prices.world.now >= done)
    assert prices.run("r3") == (b'"r3"', "")
    view = prices.members[0].half.view
    run = view.run_by_id("r3")
    assert run is not None
    results = results_to_compare(view, "prices/fetch")
    assert explain_cache_miss(results, run, "fetch") == "it ran because its cached result had expired"


async def test_expired_results_are_deleted(tmp_path: Path) -> None:
    flow = compile_text(FLOW.replace("TTL", "1ms").replace('"fetch"', '"true"'), filename="a.toml", base=tmp_path)
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            for run_id in ("r1", "r2"):
                await graft.wait_end(await graft.start_run(Start(flow.plan, {"day": 1}, base=tmp_path, run_id=run_id)))
                await pause(0.002)
            assert [cached.run_id for cached in graft.cached()] == ["r2"]
            await graft.start_run(Start(flow.plan, {"day": 1}, base=tmp_path, run_id="r3"))  # advances the clock
            await graft._sweeper.expire_results()
            assert "r2" not in [cached.run_id for cached in graft.cached()]
            assert not [key for key, _ in graft.host.view.cached_results(node_prefix("other/fetch"))]
