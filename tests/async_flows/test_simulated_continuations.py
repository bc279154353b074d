"""The full tier of the simulator continues coroutines as a worker does, on seeds of its own."""

from contextlib import closing

import pytest

from graft.sim.flow.cluster import FIRST_CONTINUING_SEED
from graft.testing.simulation import TestedFlow
from tests.async_flows.test_predictions import count_predictions
from tests.async_flows.test_simulation import project  # noqa: F401
from tests.support.matrices import sizes

SOURCE = """
import graft

@graft.task(retry={"attempts": 10})
def echo(value: float) -> float:
    return value

@graft.flow
async def chain() -> None:
    for _ in range(4):
        with graft.move_on_after(30):
            await echo(graft.now().timestamp())
"""


@pytest.fixture
def simulator(project):  # noqa: F811
    (project / "flows.py").write_text(SOURCE)
    with closing(TestedFlow.of("flows.py:chain", None, (), "full").simulator) as simulator:
        yield simulator


@sizes("seeds", 3, 20)
def test_only_new_seeds_continue_coroutines(simulator, monkeypatch, seeds):
    counts = count_predictions(monkeypatch)
    assert simulator.run_seed(0, frozenset()).status == "succeeded"
    assert not counts

    results = [simulator.run_seed(FIRST_CONTINUING_SEED + number) for number in range(seeds)]
    assert [result.findings for result in results] == [()] * seeds
    assert counts["whole"]
    assert simulator.run_seed(FIRST_CONTINUING_SEED).trace_hash == results[0].trace_hash
