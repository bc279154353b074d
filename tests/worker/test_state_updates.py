"""Flow state updates, through a file for commands and `NodeResult` for functions."""

from __future__ import annotations

import json
from typing import Any

import pytest
import trio
from msgspec.structs import replace

from graft.plan import StateField
from graft.plan.actions import PythonAction, RunAction
from graft.plan.state import MAX_STATE_BYTES
from graft.worker.assignment import Outcome
from tests.support.attempts import Bench, const, everywhere, everywhere_in_ci

FIELDS = (StateField("total", "int", "add", "0"), StateField("seen", ("list", "string"), "append", "[]"))
STEPS = """
from graft import NodeResult

def give(state, data=1):
    return NodeResult(data, state=state)

async def wait(state):
    return NodeResult("fine", state=state)
"""


async def do(bench: Bench, action: Any, fields: tuple[StateField, ...] = FIELDS) -> Outcome:
    bench.values.setdefault("state", {})  # functions may read it
    return await bench.start(replace(bench.assign(action), state=fields)).wait()


@everywhere_in_ci
async def test_command_writes_its_update_to_a_file(bench: Bench) -> None:
    command = 'echo "$GRAFT_STATE"; echo \'{"total": 2, "seen": "a"}\' > "$GRAFT_STATE"'
    outcome = await do(bench, RunAction(command))
    assert outcome.state == b'{"total":2,"seen":"a"}'
    assert not await trio.Path(json.loads(outcome.value or b"")).exists()


async def test_update_is_optional(bench: Bench) -> None:
    for command in ("true", 'rm "$GRAFT_STATE"', 'echo "{}" > "$GRAFT_STATE"'):
        outcome = await do(bench, RunAction(command))
        assert (outcome.error, outcome.state) == (None, None)
    assert (await do(bench, RunAction('test -z "${GRAFT_STATE:-}"'), fields=())).error is None


@pytest.mark.parametrize(
    ("written", "type_", "title"),
    [
        ("echo '{'", "output_schema", "the content of $GRAFT_STATE is not JSON"),
        ("echo '[1]'", "output_schema", "state update: expected a table, got list"),
        ("""echo '{"total": "x"}'""", "output_schema", "`state.total`: expected int"),
        ("""echo '{"totl": 1}'""", "output_schema", "the flow declares no `totl` in [state]"),
        (f"head -c {MAX_STATE_BYTES + 1} /dev/zero", "too_large", "the command wrote more than 65536 bytes"),
    ],
)
async def test_invalid_update_fails_the_step(bench: Bench, written: str, type_: str, title: str) -> None:
    outcome = await do(bench, RunAction(f'{written} > "$GRAFT_STATE"'))
    assert outcome.error is not None
    assert outcome.error.type == type_
    assert outcome.error.title.startswith(title)


@pytest.mark.parametrize(("make", "reason"), [("mkfifo", "not a regular file"), ("mkdir", "Is a directory")])
async def test_non_regular_state_file_fails_without_blocking(bench: Bench, make: str, reason: str) -> None:
    outcome = await do(bench, RunAction(f'rm "$GRAFT_STATE"; {make} "$GRAFT_STATE"'))
    assert outcome.error is not None
    assert outcome.error.title == f"$GRAFT_STATE cannot be read: {reason}"


@everywhere
@pytest.mark.parametrize("isolation", ["thread", "process"])
async def test_function_returns_an_update_with_its_result(bench: Bench, isolation: Any) -> None:
    (bench.base / "steps.py").write_text(STEPS)
    action = PythonAction("steps:give", const({"state": {"total": 3}, "data": [1]}), isolation)
    outcome = await do(bench, action)
    assert (outcome.value, outcome.state) == (b"[1]", b'{"total":3}')


async def test_undeclared_state_field_is_rejected(bench: Bench) -> None:
    (bench.base / "steps.py").write_text(STEPS)
    outcome = await do(bench, PythonAction("steps:wait", const({"state": {"total": 3}})), fields=())
    assert outcome.error is not None
    assert outcome.error.title == "the flow declares no `total` in [state]"
    assert (
        json.loads((await do(bench, PythonAction("steps:wait", const({"state": {}})), fields=())).value or b"")
        == "fine"
    )
