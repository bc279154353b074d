"""An undo also runs for a step that has no result."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.commands import Graft
from tests.support.matrices import release_except

SEATS = """
from dataclasses import dataclass
from pathlib import Path
import trio
from graft import flow, shell, task

@dataclass
class Seat:
    row: int

@task(timeout="{timeout}")
async def hold() -> {returns}:
    await trio.sleep({seconds})
    return "seat-1"

def release(ctx, {parameter}) -> None:
    Path("released").write_text(repr(seat))

@flow
def seats():
    shell("pay", "false").after(hold().undo(release))
"""
HOLD = """
[nodes.hold]
run = "hold"
undo = { run = "release", env = { SEAT = "${ %s }" } }
"""


@pytest.mark.parametrize(
    ("parameter", "returns", "given"),
    release_except(
        [
            ("seat: str | None = None", "str", None),
            ("seat: str | None", "str", None),
            ("seat=None", "str", None),
            ("seat: str = 'none'", "str", "none"),
            ("seat: Seat | None = None", "Seat", None),
            ("seat: dict = {}", "Seat", {}),
            ("seat: list[int] = []", "list[int]", []),
        ],
        in_ci={0, 3, 4},
    ),
)
def test_an_optional_parameter_needs_no_result(
    graft: Graft, write: Any, parameter: str, returns: str, given: Any
) -> None:
    write("seats.py", SEATS.format(parameter=parameter, returns=returns, timeout="10ms", seconds=300))
    result = graft("run", "seats.py")
    assert "warning" not in result.err
    assert "undone: hold" in result.err
    assert Path("released").read_text() == repr(given)


def test_optional_parameter_receives_available_result(graft: Graft, write: Any) -> None:
    write("seats.py", SEATS.format(parameter="seat: str | None = None", returns="str", timeout="5m", seconds=0))
    graft("run", "seats.py")
    assert Path("released").read_text() == "'seat-1'"


def test_required_result_parameter_warns(graft: Graft, write: Any) -> None:
    write("seats.py", SEATS.format(parameter="seat: str", returns="str", timeout="1s", seconds=0))
    result = graft("check", "seats.py")
    assert (result.code, "GR219" in result.out + result.err) == (0, True)


@pytest.mark.parametrize(
    ("read", "keys", "is_warned"),
    [
        ("hold.out", "timeout = '1s'", True),
        ("hold.out", "heartbeat = '1s'", True),
        ("hold.out", "timeout = '1s'\nretry = { on = ['exit.75'] }", True),
        ("hold.out", "", False),
        ("hold.out", "timeout = '1s'\nretry = {}", False),
        ("hold.out", "timeout = '1s'\neffect = 'once'", False),
        ("hold.key", "timeout = '1s'", False),
        ("default(hold.out, '')", "timeout = '1s'", False),
        ("default(hold.out, '')", "timeout = '1s'\non_failure = 'continue'", False),
    ],
)
def test_warning_if_single_timeout_leaves_undo_without_input(
    graft: Graft, write: Any, read: str, keys: str, is_warned: bool
) -> None:
    write("flow.toml", HOLD % read + keys)
    result = graft("check", "flow.toml")
    output = result.out + result.err
    assert (result.code, "warning" in output, "GR219" in output) == (0, is_warned, is_warned), output


def test_a_simulated_undo_that_cannot_start_has_no_effect(graft: Graft, write: Any) -> None:
    write("flow.toml", HOLD % "hold.out")
    case = """[tests.late]\nmock.hold = { errors = ["timeout"] }\nstatus = "failed"\n"""
    Path("flow.flowtest.toml").write_text(case)
    result = graft("test")
    assert "hold.undo" in result.out + result.err
    assert "`hold.undo` takes effect" not in result.out + result.err
