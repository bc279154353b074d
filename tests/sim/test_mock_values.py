"""A mocked result has the same JSON form as the result of a real task."""

from __future__ import annotations

import json
from datetime import date, timedelta
from decimal import Decimal

import pytest

from graft.testing import play
from graft.worker.results import encode_result


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({1}, [1]),
        (b"\xff\x00", "/wA="),
        ({"nested": [frozenset({b"x"})]}, {"nested": [["eA=="]]}),
        (Decimal("1.20"), "1.20"),
        (timedelta(minutes=1), 60),
        (date(2026, 3, 1), "2026-03-01"),
    ],
)
def test_mock_result_matches_task_encoding(tmp_path, value, expected):
    (tmp_path / "flow.toml").write_text('nodes.a.http = "http://localhost"\noutputs.x = "${ a.out }"')
    run = play(tmp_path / "flow.toml", mock={"a": {"returns": value}})
    assert run.outputs["x"] == json.loads(encode_result(value, None, 1000)) == expected


@pytest.mark.parametrize("rate", ["${ plan.out }", "${ plan.out }/s"])
def test_an_invented_result_gives_a_valid_computed_rate(tmp_path, rate):
    nodes = f'nodes.plan.run = "plan"\nnodes.send = {{ run = "send", concurrency.rate = "{rate}" }}'
    (tmp_path / "flow.toml").write_text(nodes)
    assert play(tmp_path / "flow.toml").status == "succeeded"
