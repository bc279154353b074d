"""`graft runs --workload` and `graft sim --workload`: simulating recorded runs with different capacity."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from attrs import evolve

from graft.cli.render.capacity import percentile
from graft.errors import UnknownRun
from graft.sim.capacity import CapacitySimulation, WorkloadAttempt, WorkloadRun, WorkloadStep
from graft.sim.flow.cluster import ClusterSetup
from graft.use_cases.simulation.workloads import workload_records
from graft_dsl import compile_text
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


def test_background_tasks_are_simulated() -> None:
    plan = compile_text("[nodes.send]\npython = 'shop:send'\n[outputs]\nresult = '${ send.out }'").plan
    plan = evolve(plan, blocks=(evolve(plan.root, is_task=True),))
    steps = {"send": WorkloadStep("succeeded", 100, (WorkloadAttempt(100),))}
    runs = [WorkloadRun(f"r{number}", "plan", 0, 100, steps=steps) for number in range(20)]
    result = CapacitySimulation({"plan": plan}, runs, ClusterSetup(("a",), (("*", 2),))).simulate()
    assert (result.makespan, max(result.waits), result.unfinished) == (1000, 900, 0)


async def test_the_export_overlaps_requests_and_counts_what_it_leaves_out(autojump_clock: object) -> None:
    async def get(run_id: str) -> None:
        await trio.sleep(1)
        raise UnknownRun(run_id)

    async def runs() -> AsyncIterator[SimpleNamespace]:
        for number in range(64):
            yield SimpleNamespace(run_id=str(number), status="succeeded" if number else "running")

    warnings: list[str] = []
    assert [record async for record in workload_records(SimpleNamespace(get=get), runs(), warnings.append)] == []
    assert warnings == ["left out 1 run: not finished", "left out 63 runs: removed during the export"]
    assert trio.current_time() == 2


@pytest.mark.parametrize("copies", [1, 2])
def test_the_clusters_default_retries_and_copied_runs_are_simulated(copies: int) -> None:
    plan = compile_text("nodes.send.run = 'true'").plan
    attempts = (WorkloadAttempt(100, "failed", "exit.1", 1000), WorkloadAttempt(100))
    run = WorkloadRun("r", "plan", 0, 1200, steps={"send": WorkloadStep("succeeded", 1200, attempts)})
    result = CapacitySimulation({"plan": plan}, [run] * copies, ClusterSetup(("a",), (("*", 2),))).simulate()
    assert (result.took, result.refused) == ([1200] * copies, 0)


def test_a_cancelled_step_is_exported_with_the_time_that_it_ran(graft):
    Path("cancels.toml").write_text(
        "nodes.build.run = 'touch started; sleep 3600'\n"
        "nodes.lint.run = 'until test -e started; do sleep 0.05; done; false'"
    )
    assert graft("run", "cancels.toml").code == 1
    records = map(json.loads, graft("runs", "--all", "--workload").out.splitlines())
    (build,) = (record["steps"]["build"] for record in records if "build" in record.get("steps", ()))
    assert [attempt["took_ms"] for attempt in build["attempts"]] == [build["took_ms"]]
