"""Promise 10: replaying an example's log reproduces the recorded state.

Each file in `golden/examples` was recorded once from `graft run` (see `tests/engine/recording.py`). A hash below may
change only with a new version of the engine rules.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from graft.engine.commands import RegisterPlan, decode_command
from graft.plan import decode, plan_hash
from graft_dsl import compile_file
from tests.support.python_flows import compile_python
from tests.support.recorded_logs import GOLDEN, read_log, replay

ROOT = Path(__file__).resolve().parents[2]
LOGS = GOLDEN / "examples"

# log name -> (command count, final state hash)
STATES = {
    "agent": (14, "1d2974aff3d3b83d"),
    "almanac": (54, "f96e036b5d2e78f7"),
    "crawler": (60, "0aee7eda8aa7559b"),
    "deployment": (10, "321870b4d792781f"),
    "hello": (7, "71f478a604b6229e"),
    "invoices": (11, "84016af15c735371"),
    "labels": (11, "e0e8c300ced567a7"),
    "nightly": (6, "a6892ec33467d6be"),
    "orders": (29, "64462a2319c5e288"),
    "refund": (12, "c943d76dd72db6a8"),
    "release": (16, "9cf8ba5a4f30fbdb"),
    "release_rolled_back": (16, "019b811f70782cbe"),
    "traffic": (11, "d6a73502d57e3cf8"),
    "trip": (7, "7b90fa09f20e57d9"),
    "trip_declined": (8, "426e39f53c8dd021"),
    "weather": (67, "4f11ad2ee39965f2"),
}


def test_every_example_has_a_log() -> None:
    assert {path.stem for path in LOGS.glob("*.log")} == STATES.keys()
    assert {path.parent.name for path in (ROOT / "examples").glob("*/flow.*")} <= STATES.keys()


@pytest.mark.parametrize("name", STATES)
def test_example_log_replays_to_recorded_state(name: str) -> None:
    assert replay(read_log(LOGS / f"{name}.log")) == STATES[name]


@pytest.mark.parametrize("name", STATES)
def test_example_compiles_to_recorded_plan(name: str) -> None:
    commands = map(decode_command, read_log(LOGS / f"{name}.log"))
    recorded = next(command for command in commands if isinstance(command, RegisterPlan))
    flow = ROOT / "examples" / name.partition("_")[0] / "flow.toml"
    compiled = compile_file(flow) if flow.exists() else compile_python(str(flow.with_suffix(".py")))
    assert plan_hash(compiled.plan) == plan_hash(decode(recorded.plan))
