"""`graft.testing.play`, which runs a flow in memory for unit tests."""

from __future__ import annotations

import runpy
from datetime import date
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from graft.errors import InvalidFlow, UsageError
from graft.testing import plan_text, play

TRIP = Path(__file__).resolve().parents[2] / "examples" / "trip"


@pytest.mark.parametrize("file", ["flow.toml", "flow.py"])
def test_failure_compensates_bookings(file: str) -> None:
    run = play(TRIP / file, params={"card": "declined"}, mock={"pay": {"errors": ["python.Declined"]}})
    assert (run.status, run.errors) == ("failed", ("python.Declined",))
    assert run.steps["flight"] == "succeeded"
    assert run.count("flight.undo") == run.count("hotel.undo") == run.attempts("pay") == 1
    assert run.in_order("hotel", "hotel.undo")
    assert any("`pay`" in line for line in run.story)


def test_sleep_uses_virtual_time(tmp_path: Path) -> None:
    flow = tmp_path / "flow.toml"
    flow.write_text(
        '[nodes.rest]\nsleep = "30d"\n[nodes.a]\nrun = "a"\nneeds = ["rest"]\n[outputs]\na = "${ a.out }"\n'
    )
    run = play(flow, mock={"a": {"returns": "done"}})
    assert (run.status, run.outputs) == ("succeeded", {"a": "done"})
    assert run.seconds >= 30 * 24 * 3600


SHOP = """
import dataclasses, enum
from graft import flow, task

class Tier(enum.Enum):
    PRO = "pro"

class Declined(Exception): ...

@dataclasses.dataclass
class Price:
    cents: int

@task
def quote(tier: Tier) -> Price: ...

@flow
def pricing(of: Tier):
    return quote(of, retry={})

@flow
def shop(tier: Tier):
    return {"first": quote(tier).cents, "second": pricing(tier).cents}
"""


def test_python_flow_accepts_custom_objects_and_sub_flow_mocks(tmp_path: Path) -> None:
    (tmp_path / "played_shop.py").write_text(SHOP)
    own = SimpleNamespace(**runpy.run_path(str(tmp_path / "played_shop.py"), run_name="played_shop"))
    mock = {"quote": {"returns": own.Price(3)}, "pricing/quote": {"errors": [own.Declined], "returns": own.Price(4)}}
    run = play(own.shop, params={"tier": own.Tier.PRO}, mock=mock)
    assert (run.outputs, run.attempts("pricing/quote")) == ({"first": 3, "second": 4}, 2)


@pytest.mark.parametrize(
    ("returns", "reader"),
    [
        ("int | list[int]", 'for_each = "a.out"\nvalue = 1'),
        ("record[why: string] | record[url: string]", 'value = "${ a.out.url }"'),
        ("string | int", 'value = "${ a.out - 1 }"'),
    ],
)
def test_mock_returns_the_union_member_that_is_read(tmp_path: Path, returns: str, reader: str) -> None:
    (tmp_path / "flow.toml").write_text(f'[nodes.a]\nhttp = "http://a"\nreturns = "{returns}"\n[nodes.b]\n{reader}\n')
    assert play(tmp_path / "flow.toml").status == "succeeded"


def test_error_points_to_the_call_site() -> None:
    with pytest.raises(InvalidFlow, match="unknown step `pya`") as caught:
        play(TRIP / "flow.toml", mock={"pya": {"returns": 1}})
    assert "test_mock_runs.py" in str(caught.value)


ANY = '[params.x]\ntype = "any"\n[nodes.a]\nhttp = "http://a"\n[outputs]\nx = "${ [params.x, a.out] }"\n'


@pytest.mark.parametrize(
    ("value", "known"),
    [(None, None), (Path("x"), "x"), ((1, (2, None)), [1, [2, None]]), ({1: date(2026, 3, 1)}, {"1": "2026-03-01"})],
)
def test_python_values_are_converted_to_json(tmp_path: Path, value: Any, known: Any) -> None:
    """Includes None, which has no TOML literal."""
    (tmp_path / "flow.toml").write_text(ANY)
    run = play(tmp_path / "flow.toml", params={"x": value}, mock={"a": {"returns": value}})
    assert run.outputs == {"x": [known, known]}


@pytest.mark.parametrize("value", [object()], ids=lambda value: type(value).__name__)
def test_non_json_value_is_rejected(tmp_path: Path, value: Any) -> None:
    (tmp_path / "flow.toml").write_text(ANY)
    with pytest.raises(InvalidFlow, match="is not JSON serializable"):
        play(tmp_path / "flow.toml", params={"x": [value]})


def test_plan_text_shows_only_explicit_settings(tmp_path: Path) -> None:
    (tmp_path / "more.toml").write_text('[templates.patient]\ntimeout = "5s"\nretry = {}\n')
    flow = tmp_path / "flow.toml"
    flow.write_text(
        'include = ["more.toml"]\n[nodes.a]\nuse = "patient"\nrun = """\none\ntwo"""\n'
        '[finally.b]\nvalue = "${ a.status }"\n'
    )
    assert (
        plan_text(flow)
        == """\
name: flow
kind: flow

a
    kind: run
    command: one
        two
    retry: {}
    timeout: 5s

b  finally
    kind: value
    value: a.status
"""
    )


def test_toml_and_python_have_the_same_plan_text() -> None:
    assert plan_text(TRIP / "flow.toml") == plan_text(TRIP / "flow.py")


def test_a_misspelt_step_is_an_error() -> None:
    """A count of 0 would let the user's test pass vacuously."""
    run = play(TRIP / "flow.toml")
    assert run.count("hotel.undo") == run.attempts("hotel.undo") == 0
    for query in (run.count, run.attempts, partial(run.in_order, "flight")):
        with pytest.raises(UsageError, match="unknown step `hotle`") as caught:
            query("hotle")
        assert caught.value.hint == "did you mean `hotel`?"
