"""Generated flows with scripted failures have the same outcome in both simulation tiers and in `graft run`.

`AGREEMENT_SEEDS=500` runs more flows.
"""

import json
import os
import shutil
from collections import Counter
from pathlib import Path

import pytest

from graft.sim.flow.cases import CaseWorld
from graft.sim.flow.cluster import ClusterSetup
from graft.sim.flow.runs import run_id
from graft.sim.flow.scenarios import prepare_scenario
from graft.sim.flow.world import FlowTrial
from graft.sim.tiers import TIERS, make_tier
from graft.statuses import FINAL
from graft_dsl import compile_text
from graft_dsl.toml.writer import to_toml
from tests.support import scripted_steps
from tests.support.matrices import release_except
from tests.support.scripted_flows import FlowGenerator

pytestmark = pytest.mark.slow
SEEDS = range(int(os.environ.get("AGREEMENT_SEEDS", "20")))


@pytest.fixture(scope="module")
def url():
    with scripted_steps.open_service() as url:
        yield url


def error_types(error):
    if error is None:
        return []
    return (
        [leaf for cause in error["cause"] for leaf in error_types(cause)]
        if error["type"] == "group"
        else [error["type"]]
    )


def real_outcome(graft, text):
    Path("flow.toml").write_text(text)
    shutil.copy(scripted_steps.__file__, ".")
    outcome = graft("run", "flow.toml", "--id", run_id(1), "--json")
    assert outcome.code in (0, 1), outcome.err or outcome.out.splitlines()[-4:]
    *records, result = map(json.loads, outcome.out.splitlines())
    events = [record for record in records if record["type"] == "event" and record["path"]]
    return {
        "status": result["status"],
        "outputs": result["outputs"],
        "errors": sorted(error_types(result["error"])),
        "steps": {event["path"]: event["what"] for event in events if event["what"] in FINAL},
        "effects": Counter(scripted_steps.recorded("effects")),
        "attempts": len(scripted_steps.recorded("attempts")),
    }


def simulated_outcome(compiled, tier, seed):
    setup = ClusterSetup(("a", "b", "c"), tier=make_tier(tier))
    world = CaseWorld(prepare_scenario(compiled.plan, compiled.simulation, setup), FlowTrial(seed))
    result, ledger = world.simulate(), world.steps.effects
    assert not result.helped
    scripted = [name for name, node in ledger.nodes.items() if node.kind != "exec" and not name.endswith("/check")]
    return {
        "status": result.status,
        "outputs": result.outputs,
        "errors": sorted(world.errors),
        "steps": {path: end.status for path, end in world.ended.items() if Path(path).name != ".undo"},
        "effects": Counter(effect.key for effect in ledger.all),
        "attempts": sum(map(ledger.attempts, scripted)),
    }


@pytest.mark.matrix
@pytest.mark.parametrize("seed", release_except(SEEDS, in_ci={0, 1, 2, 3, 4}))
def test_simulation_agrees_with_a_real_run(graft, url, seed):
    text = to_toml(FlowGenerator(seed, url).flow())
    compiled, real = compile_text(text), real_outcome(graft, text)
    for tier in TIERS:
        for aspect, simulated in simulated_outcome(compiled, tier, seed).items():
            assert simulated == real[aspect], f"{aspect} in the {tier} tier"
