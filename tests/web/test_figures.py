"""Durations, counts and the health of a flow agree between the CLI's output and the HTTP API."""

from collections import Counter

import pytest

from graft import formatting
from graft.api.json_records import run_record, step_records, walk_steps
from graft.api.operations import Pause, Retry
from graft.api.runs import RunSummary, error_line
from graft.api.starts import Start
from graft.calendars import describe_cron
from graft.cli.render.explanations import run_explanation_lines
from graft.cli.render.run_details import run_lines
from graft.cli.render.step_details import step_lines
from graft.plan import ErrorRecord
from graft.plan.deployment import scheduled_run_id
from graft.service.queries.history import open_history
from graft.use_cases.connections.stored_runs import StoredRuns
from graft.use_cases.explanations import health
from graft.use_cases.explanations.explanation import explain_run
from graft.use_cases.explanations.failures import tolerated_errors
from graft.use_cases.explanations.step_details import fetch_step_details
from tests.support.waiting import until
from tests.support.web_api import open_api

WAREHOUSE = """
[nodes.load]
for_each = "${ range(120) }"
value = "${ 1 / (item % 50 - 7) }"
tolerate = 5
[nodes.marts]
needs = ["load"]
[nodes.marts.nodes.optional]
fail = "no"
on_failure = "continue"
[nodes.marts.nodes.refunds]
needs = ["optional"]
join = "all_done"
run = "test -e fixed || { echo 'ERROR: no column refund_cents' >&2; echo 'HINT: check it' >&2; exit 3; }"
retry = { attempts = 2, initial = "1ms" }
[nodes.checks]
needs = ["marts"]
[nodes.checks.nodes.unique]
value = 1
[nodes.checks.nodes.fresh]
value = 1
"""
NIGHTLY = """
schedules = [{ cron = "0 2 * * *", params = { day = "${ str(schedule.date) }" } }]
params.day.type = "string"
nodes.book = { fail = "no rate", when = "${ params.day >= '2020-01-27' }" }
"""


def text_of(lines):
    return "\n".join("".join(text for text, _ in line) for line in lines)


async def retry(api, run_id="r", path=""):
    await api.service.submit(Retry(run_id, path or None))
    await api.engine.wait(run_id)


async def check_figures(api):
    """Compare every duration and count of the run `r` in all the places that show it, and return the run."""
    view, run = await api.service.get("r"), await api.read("/runs/r")
    graph, timeline, explanation = [await api.read(f"/runs/r/{part}") for part in ("graph", "timeline", "explanation")]
    grid, (row,) = await api.read("/flows/f/grid"), (await api.read("/runs"))["items"]
    report = explain_run(view, list(await api.service.events("r")), 0)
    for record in (run_record(view), row, grid["runs"][0]):
        assert (record["took_ms"], record["tolerated"]) == (run["took_ms"], run["tolerated"])
    drawn_ms = timeline["until"] - timeline["since"] - sum(gap["until"] - gap["since"] for gap in timeline["gaps"])
    assert run["took_ms"] == drawn_ms == explanation["took_ms"] == next(report.records())["took_ms"]
    assert run["took_ms"] == sum(link["took_ms"] for link in explanation["critical_path"])
    took = formatting.duration(run["took_ms"])
    assert f" in {took}  r\n" in text_of(run_lines(view, 0, everything=False, unicode=True))
    assert f"It took {took}." in text_of(run_explanation_lines(report))

    durations = {step["path"]: step["took_ms"] for step in step_records(view)}
    shown = [(node["path"], node["took_ms"]) for node in (*graph["nodes"], *(bar["step"] for bar in timeline["bars"]))]
    shown += [(row["path"], row["cells"][0]["took_ms"]) for row in grid["rows"]]
    assert shown == [(path, durations.get(path)) for path, _ in shown]
    for path in ("load", "marts"):
        assert (await api.read("/runs/r/step", path=path))["step"]["took_ms"] == durations[path]
        lines = step_lines(await fetch_step_details(api.service, view, path), flags="", unicode=True)
        assert f" in {formatting.duration(durations[path])} " in text_of(lines)

    items = Counter(step.status for step in view.steps[0].children)
    assert graph["nodes"][0]["counts"] == items
    assert run["counts"] == items + Counter(node["status"] for node in graph["nodes"] if node["shape"] == "step")
    assert run["tolerated"] == (len(list(tolerated_errors(view))) if view.status == "succeeded" else 0)
    return run


async def test_figures_agree_after_retries_and_reruns(api):
    await api.run(WAREHOUSE)
    assert (await check_figures(api))["counts"] == {"succeeded": 117, "failed": 5, "cancelled": 2}
    await retry(api)
    await check_figures(api)
    (api.base / "fixed").touch()
    for path in ("", "load[7]", "marts"):
        await retry(api, path=path)
        run = await check_figures(api)
        assert (run["counts"], run["tolerated"]) == ({"succeeded": 120, "failed": 4}, 4)
    assert run["took_ms"] < run["ended_at"] - run["started_at"]


def test_a_rerun_that_finishes_at_once_excludes_the_time_before_it():
    assert RunSummary("r", "f", "succeeded", 2, 100, 9000, "", "", idle=((105, 9000),)).took_ms(0) == 5


async def test_a_failure_shows_its_output_and_its_retries(api):
    await api.run(WAREHOUSE)
    await api.post_ok("/runs/r/retry")
    view, line = await api.engine.wait("r"), "ERROR: no column refund_cents"
    assert (await api.read("/runs/r"))["error_line"] == line
    assert (await api.read("/overview"))["failing"][0]["run"]["error_line"] == line
    reasons = {step["path"]: step["reason"] for step in (await api.read("/runs/r/explanation"))["steps"]}
    assert reasons["marts/refunds"] == f"exit.3: the command exited with 3: {line}"
    assert reasons["marts/refunds"] in text_of(run_explanation_lines(explain_run(view, [], 0)))
    attempts = (await api.read("/runs/r/step", path="marts/refunds"))["attempts"]
    assert [(attempt["number"], attempt["restart"]) for attempt in attempts] == [
        *((1, ""), (2, "")),
        *((1, "the run was retried by ann"), (2, "")),
    ]


@pytest.mark.parametrize(
    ("kind", "detail", "expected"),
    [
        ("exit.1", "one\ntwo\n \n", "two"),
        ("exit.1", "ValueError: a\n\x1b[31mKeyError: b\x1b[0m\n2 errors", "KeyError: b"),
        ("signal.SIGKILL", "10%\r40%", "40%"),
        ("exit.1", "x" * 300, "x" * 199 + "…"),
        ("exit.1", "", ""),
        ("python.KeyError", "Traceback", ""),
    ],
)
def test_the_line_that_explains_a_failed_command(kind, detail, expected):
    assert error_line(ErrorRecord("group", "", cause=(ErrorRecord(kind, "failed", detail),))) == expected


async def test_a_retry_that_fixes_a_tolerated_failure_clears_it(api):
    flow = "[nodes.each]\nfor_each = [1, 2]\nrun = 'test -e fixed'\ntolerate = 2\n"
    assert (await api.run(flow + "[finally.tidy]\nrun = 'test -e fixed'\non_failure = 'continue'")).tolerated == 3
    (api.base / "fixed").touch()
    await retry(api, path="each[0]")
    assert (await api.service.summary("r")).tolerated == 0


async def test_the_timeline_has_the_failed_and_the_slowest_items_of_a_large_map(api):
    view = await api.run(WAREHOUSE)
    load, *others = (await api.read("/runs/r/timeline"))["bars"]
    items = {bar["step"]["path"]: bar["step"] for bar in others if bar["step"]["parent"] == "load"}
    assert {path for path, item in items.items() if item["status"] == "failed"} == {"load[7]", "load[57]", "load[107]"}
    slowest = sorted(view.step_ms(step) for step in walk_steps(view.steps[0].children))[-5:]
    assert sorted(item["took_ms"] for item in items.values())[-5:] == slowest
    assert load["omitted_items"] == 120 - len(items) >= 112
    explained = {
        step["path"] for step in (await api.read("/runs/r/explanation"))["steps"] if step["status"] == "failed"
    }
    assert explained >= {"load[7]", "load[57]", "load[107]"}


async def test_a_duration_stops_growing_while_the_run_is_paused(api):
    await api.run("nodes.gate.wait = 'approval'")
    (gate,) = (await api.read("/runs/r/graph"))["nodes"]
    assert (gate["took_ms"], gate["counting_from"]) == (None, gate["started_at"])
    await api.service.submit(Pause("r", "lunch"))
    (gate,), view = (await api.read("/runs/r/graph"))["nodes"], await api.service.get("r")
    assert (gate["took_ms"], gate["counting_from"]) == (view.idle[0][0] - gate["started_at"], None)


async def test_a_backfill_of_earlier_dates_does_not_hide_a_failure(api):
    async def backfill(start, end):
        body = {"start": f"2020-01-{start}", "end": f"2020-01-{end}"}
        started = (await api.post_ok("/schedules/f/backfill", **body)).json()["started"]
        await until(lambda: not api.engine.active_runs())
        return started

    async def failing():
        latest = [(flow["run"]["run_id"], flow["failures"]) for flow in (await api.read("/overview"))["failing"]]
        failures = await health.flow_failures(api.service, "f")  # as in `graft flows show`
        assert latest == [(run.run_id, len(failures)) for run in failures[:1]]
        return latest

    await api.schedule(NIGHTLY)
    later = await backfill(26, 28)
    earlier = await backfill(20, 23)
    assert await failing() == [(later[-1], 2)]
    await retry(api, later[-1])
    assert await failing() == [(later[-1], 2)]
    for limit in (2, 25):
        runs = (await api.read("/flows/f/grid", limit=limit))["runs"]
        assert [run["run_id"] for run in runs] == [*earlier, *later][::-1][:limit]
        assert all(run["run_id"] == scheduled_run_id("f", run["scheduled_for"]) for run in runs)
    assert (await api.read("/flows"))["items"][0]["recent_runs"][0]["run_id"] == later[-1]

    await api.service.start_run(Start(api.compile(NIGHTLY).plan, {"day": "2020-01-01"}, api.base, "manual"))
    await api.engine.wait("manual")
    assert await failing() == [(later[-1], 2)]


async def test_a_schedule_is_described_and_knows_that_it_has_no_scheduler(tmp_path):
    async with open_api(tmp_path) as api:
        await api.schedule(NIGHTLY)
        schedule = await api.read("/schedules/f")
    assert (schedule["description"], schedule["has_scheduler"]) == ("At 02:00 every day", True)
    assert describe_cron("@weekly") == "At 00:00 on Sunday"
    with open_history(data := tmp_path / "data") as history:
        assert [view.has_scheduler for view in await StoredRuns(str(data), history).schedules()] == [False]
