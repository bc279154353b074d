"""`graft runs --workload` and `graft sim --workload`: simulating recorded runs with different capacity."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from graft.cli.render.capacity import percentile
from tests.support.commands import Graft

FLOW = """
name = "shop"
[nodes.list]
run    = 'echo "[1, 2, 3, 4]"'
output = "json"
[nodes.pack]
for_each = "${ list.out }"
run      = "sleep 0.2"
"""
MAKE = "create one with `graft runs --all --workload > runs.jsonl`"


def test_workload_is_simulated_with_fewer_slots(graft: Graft, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("flow.toml").write_text(FLOW)
    for run in ("one", "two"):
        assert graft("run", "flow.toml", "--id", run).code == 0
    written = graft("runs", "--workload")
    records = [json.loads(line) for line in written.out.splitlines()]
    assert [sorted(record)[:2] for record in records] == [["flow", "plan"], *2 * [["arrived_at", "cost"]]]
    attempts = [attempt for run in records[1:] for step in run["steps"].values() for attempt in step["attempts"]]
    for attempt in attempts:  # a busy machine makes any step slower
        attempt["took_ms"] = min(attempt["took_ms"], 200)
    Path("runs.jsonl").write_text("".join(json.dumps(record) + "\n" for record in records))
    result = graft("sim", "--workload", "runs.jsonl", "--slots", "shell=1")
    assert (result.code, result.err) == (0, "")
    assert result.out.startswith("2 runs with 10 attempts on 1 member: ")
    assert "\nqueued steps " in result.out
    monkeypatch.setenv("COLUMNS", "20")
    assert graft("sim", "--workload", "runs.jsonl").code == 0, "a very narrow terminal"
    few, many = (
        json.loads(graft("sim", "--workload", "runs.jsonl", "--slots", f"run={slots}", "--json").out) for slots in "18"
    )
    assert few["took_ms"]["p50"] >= 800 > many["took_ms"]["p50"]
    assert (few["waited_ms"]["p100"] >= 600, many["waited_ms"]["p100"]) == (True, 0)
    assert few["slots"]["run"]["there"] == 1
    assert "cost" not in result.out
    priced = ("sim", "--workload", "runs.jsonl", "--slots", "run=2", "--members", "3", "--hourly-cost")
    report = json.loads(graft(*priced, "3600", "--json").out)
    busy_ms = sum(attempt["took_ms"] for attempt in attempts)
    expected = {"members": 3 * report["makespan_ms"] / 1000, "runs": busy_ms / 2000, "jobs": 0, "recorded": 0}
    assert report["cost"] == pytest.approx(expected)
    assert "\ncost of members " in graft(*priced, "1").out
    assert all("expected a price" in graft(*priced, price).err for price in ("nan", "inf", "-1"))


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("--workload", "none.jsonl"), "none.jsonl cannot be read: No such file or directory"),
        (("--workload", "empty.jsonl"), f"empty.jsonl has no runs\n  {MAKE}"),
        (
            ("--workload", "other.jsonl"),
            f"other.jsonl, line 1: invalid workload: Object missing required field `plan`\n  {MAKE}",
        ),
        (
            ("--workload", "empty.jsonl", "--slots", "pyton=2"),
            "--slots pyton=2: unknown step kind pyton\n  did you mean python?",
        ),
        (
            ("--workload", "empty.jsonl", "--slots", "run"),
            "--slots run: expected a number of slots\n  for example, --slots run=8",
        ),
        (
            ("--workload", "empty.jsonl", "--seeds", "3"),
            "--workload and --seeds are mutually exclusive\n  it takes --members, --slots, --hourly-cost and --json",
        ),
        (("flow.toml", "--slots", "run=2"), "--slots works only with --workload"),
        (("flow.toml", "--hourly-cost", "2"), "--hourly-cost works only with --workload"),
        ((), "FLOW is missing"),
    ],
)
def test_invalid_workload_or_options_are_rejected(graft: Graft, words: tuple[str, ...], message: str) -> None:
    Path("empty.jsonl").write_text("")
    Path("other.jsonl").write_text('{"run": "one", "status": "succeeded"}\n')
    result = graft("sim", *words)
    assert (result.code, result.out, result.err) == (2, "", f"error: {message}\n")


def test_percentiles() -> None:
    assert [percentile(range(1, 101), percent) for percent in (50, 99, 100)] == [50, 99, 100]
    assert (percentile([7], 50), percentile([], 50)) == (7, 0)
