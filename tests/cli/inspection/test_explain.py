"""`graft explain RUN [STEP]`: causes of step states, and time breakdowns."""

from __future__ import annotations

import json
import re
import signal
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from graft.api.runs import RunView, StepView
from graft.cli.render.explanations import MAX_LINKS, MAX_STEPS, run_explanation_lines
from graft.plan import Block, Catch, ErrorRecord, Node
from graft.plan.undo_blocks import undo_paths
from graft.use_cases.explanations.causes import Cause, find_causes, upstream_causes
from graft.use_cases.explanations.explanation import explain_run
from graft.use_cases.explanations.run_tree import RunTree
from graft.use_cases.explanations.time_spent import ACTIVITIES
from tests.support.commands import Graft
from tests.support.plans import START, History, error, group, mapped, plan_of, run_of, step, task
from tests.support.terminals import Program
from tests.support.waiting import until_sync

REFERENCE = (Path(__file__).resolve().parents[3] / "docs/reference/inspection.md").read_text()
DOCUMENTED_CAUSES = set(re.findall(r"(?m)^\| `(\w+)` \|", REFERENCE.partition("### Causes")[2].partition("\n#")[0]))
STOPPED = "a step failed: exit.1: it exited with 1"
BAD = step("bad", "failed", reason="exit.1: it exited with 1", error=error("bad"), started_at=START)


def explain_step(view: RunView, path: str, *events: Any, **more: Any) -> list[tuple[str, str]]:
    tree = RunTree(view)
    causes = find_causes(tree, tree.steps[path], events, **more)
    assert {diagnostic.code for diagnostic in causes} <= DOCUMENTED_CAUSES
    return [(diagnostic.code, diagnostic.text) for diagnostic in causes]


def one(node: Node, shown: StepView, *others: Node, **more: Any) -> list[tuple[str, str]]:
    return explain_step(run_of(plan_of(node, *others), shown, **more), shown.path)


# Waiting steps


@pytest.mark.parametrize(
    ("status", "reason", "expected"),
    [
        ("queued", "waits for pool `db`: 1 of 1 taken by b; next in line", "pool"),
        ("queued", "waits for its turn: the key `x` is taken by b", "key"),
        ("queued", "no slot for run steps is free on local; next in line", "slot"),
        ("waiting", "sleeping", "timer"),
        ("waiting", "between two rounds", "timer"),
        ("waiting", "unplaceable: no live member has the label gpu", "member"),
        ("waiting", "gave up after 2 attempts: exit.1", "person"),
        ("backing_off", "exit.1", "timer"),
        ("backing_off", "it cannot start yet: no quota", "timer"),
    ],
)
def test_wait_reasons_are_classified(status: str, reason: str, expected: str) -> None:
    ((cause, _),) = one(task("a"), step("a", status, reason=reason))
    assert cause == expected


def test_pending_step_reports_dependencies_and_root_blocker() -> None:
    plan = plan_of(task("a"), task("b", "a"), task("c", "b"), finals=(task("f"),))
    steps = (step("a", "running"), step("b", "pending"), step("c", "pending"), step("f", "pending"))
    view = run_of(plan, *steps)
    assert explain_step(view, "c") == [("need", "waiting for b, which is pending")]
    tree = RunTree(view)
    assert [cause.text for cause in upstream_causes(tree, tree.steps["c"])] == [
        "ultimately blocked by a, which is running"
    ]
    assert list(upstream_causes(tree, tree.steps["b"])) == []
    assert explain_step(view, "f") == [("need", "runs when everything else in the run has finished")]


def test_uncertain_step_reports_timestamp_and_resolution() -> None:
    history = History()
    events = [history.event("a", "running"), history.event("a", "uncertain", "it may have happened: lost_member")]
    tree = RunTree(run_of(plan_of(task("a", effect="once")), step("a", "uncertain", error=error("a"))))
    doubt, todo = find_causes(tree, tree.steps["a"], events)
    assert doubt == Cause("doubt", "it may or may not have taken effect: exit.1: it exited with 1", at=START + 200)
    assert todo.text == "use `graft resolve shop-1/a --did` if it took effect, or `--did-not` to rerun it"
    check = step("a/check", "running")
    causes = one(task("a", effect="once", check=task("check")), step("a", "uncertain", children=(check,)))
    assert causes[1] == ("doubt", "its `check` is running")


def test_pause_is_sole_cause_in_paused_run() -> None:
    queued = step("a", "queued", reason="")
    ((word, text),) = one(task("a"), queued, paused="interrupted")
    assert (word, text) == ("paused", "the run was interrupted: continue it with `graft resume shop-1`")
    ((_, text),) = one(task("a"), queued, paused="person", reason="paused by ann: deploy")
    assert text == "the run was paused by ann: deploy: continue it with `graft unpause shop-1`"
    assert one(task("a"), step("a", "running"), paused="person", reason="paused by ann") == []


# Finished steps


def test_failure_is_reported_with_its_scope() -> None:
    inner = Block("group", "g", (task("bad"), task("slow"), task("next", "bad")))
    failed = step("g/bad", "failed", reason="exit.1: it exited with 1", error=error("g/bad"))
    slow = step("g/slow", "cancelled", reason=STOPPED)
    never = step("g/next", "cancelled", reason="its scope ended before")
    g = step("g", "failed", reason=STOPPED, error=error("g/bad"), children=(failed, slow, never))
    other = step("b", "cancelled", reason=f"a step failed: {STOPPED}")
    view = run_of(plan_of(group("g", 1), task("b"), blocks=(inner,)), g, other, status="failed")
    assert explain_step(view, "g/slow") == [("failure", "g/bad failed in g: exit.1: it exited with 1")]
    assert explain_step(view, "g/next") == explain_step(view, "g/slow")
    assert explain_step(view, "b") == [("failure", "g/bad failed in the run: exit.1: it exited with 1")]
    assert explain_step(view, "g") == [("failure", "g/bad failed: exit.1: it exited with 1")]


def test_failure_in_cancelled_scope_is_not_a_cause() -> None:
    inner = Block("group", "g", (task("late"), task("slow")))
    late = step("g/late", "cancelled", reason=STOPPED, error=error("g/late"))
    slow = step("g/slow", "cancelled", reason=STOPPED)
    g = step("g", "cancelled", reason=STOPPED, error=error("g/late"), children=(late, slow))
    view = run_of(plan_of(group("g", 1), task("bad"), blocks=(inner,)), g, BAD, status="failed")
    assert explain_step(view, "g/slow") == [("failure", "bad failed in the run: exit.1: it exited with 1")]


def test_hidden_failed_item_is_identified_from_map_error() -> None:
    """A view focused on one item omits the other items."""
    reason = "1 of 9 items failed"
    mine = step("m[3]", "cancelled", reason=reason)
    whole = error("m", "group", reason, cause=(error("m[7]"),))
    view = run_of(plan_of(mapped("m")), step("m", "failed", reason=reason, error=whole, children=(mine,)))
    assert explain_step(view, "m[3]") == [("failure", "m[7] failed in m: exit.1: it exited with 1")]


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        ("cancelled by ann: wrong file", ("person", "the run was cancelled by ann: wrong file")),
        ("timeout", ("timeout", "the `timeout` of the run expired")),
        ("the worker was told to stop it", ("stopped", "the run was stopped: the worker was told to stop it")),
    ],
)
def test_steps_inherit_run_cancellation_cause(reason: str, expected: tuple[str, str]) -> None:
    for own in (reason, "its scope ended before"):
        causes = one(task("a"), step("a", "cancelled", reason=own), status="cancelled", reason=reason)
        assert causes == [expected]


def test_scope_cancelled_by_user_is_reported() -> None:
    inner = Block("group", "g", (task("a"),))
    by = "cancelled by ann"
    g = step("g", "cancelled", reason=by, children=(step("g/a", "cancelled", reason=by),))
    assert explain_step(run_of(plan_of(group("g", 1), blocks=(inner,)), g), "g/a") == [
        ("person", "g was cancelled by ann")
    ]


def test_step_timeouts() -> None:
    ((_, total),) = one(task("a"), step("a", "timed_out", reason="total_timeout"))
    never = "timeout: a never began: no member could take it within 5s"
    assert total == "the `total_timeout` of a expired"
    assert one(task("a"), step("a", "timed_out", reason=never)) == [("timeout", never)]


def test_scope_timeout_takes_precedence_over_later_run_timeout() -> None:
    inner = Block("group", "g", (task("a"),))
    g = step("g", "timed_out", reason="timeout", children=(step("g/a", "cancelled", reason="timeout"),))
    last = step("b", "cancelled", reason="timeout")
    view = run_of(plan_of(group("g", 1), task("b"), blocks=(inner,)), g, last, status="timed_out", reason="timeout")
    assert explain_step(view, "g/a") == explain_step(view, "g") == [("timeout", "the `timeout` of g expired")]
    assert explain_step(view, "b") == [("timeout", "the `timeout` of the run expired")]


def test_race_winner_is_reported() -> None:
    plan = plan_of(task("a"), task("b"), task("c", "a", "b", join="any_succeeded"))
    lost = step("b", "cancelled", reason="another need was faster")
    view = run_of(plan, step("a", ended_at=START), lost, step("c"))
    assert explain_step(view, "b") == [("race", "a finished first, and c needs only one of them")]


def test_skip_causes() -> None:
    handled = task("a", catch=(Catch(("*",), "h"),))
    skipped = step("h", "skipped", reason="nothing was caught")
    assert explain_step(run_of(plan_of(handled, task("h")), step("a"), skipped), "h") == [
        ("need", "it depends on a, which succeeded")
    ]
    view = run_of(plan_of(task("bad"), task("b", "bad")), BAD, step("b", "skipped", reason="a need failed"))
    assert explain_step(view, "b") == [("need", "it depends on bad, which failed: exit.1: it exited with 1")]
    assert one(task("a"), step("a", "skipped", reason="`when` said no: 1 > 2")) == [("when", "`when` said no: 1 > 2")]
    assert one(task("a"), step("a", "skipped", reason="not asked for")) == [("selection", "not asked for")]


# Retries


def test_a_lost_host_is_not_blamed_on_its_member() -> None:
    history = History()
    reason = "lost_member: its worker host terminated: it was killed by SIGKILL"
    events = [history.event("a", "running", "on graft-1"), history.event("a", "queued", reason, 0)]
    texts = [text for _, text in explain_step(run_of(plan_of(task("a")), step("a")), "a", *events)]
    assert texts == ["an attempt was lost when its worker host terminated: it was killed by SIGKILL"]


def test_each_attempt_after_the_first_has_a_reason() -> None:
    history = History()
    events = [
        *(history.event("a", "running", "on graft-1"), history.event("a", "backing_off", "exit.1", 1)),
        *(history.event("a", "running", "on graft-1", 2), history.event("a", "backing_off", "exit.1", 2)),
        *(history.event("a", "running", "on graft-2", 3), history.event("a", "queued", "lost_member", 2)),
        *(history.event("a", "running", "", 3), history.event("a", "queued", "lost_member", 2)),
        *(history.event("a", "queued", "retried by ann", 0), history.event("a", "queued", "a member can run it", 0)),
        *(history.event("a", "queued", "by ann: not paid", 0), history.event("a", "failed", "exit.2")),
        *(history.event("a", "caught", "by h"), history.event("a", "running", "")),
    ]
    of_run = [history.event("", "running", "")]
    again = [history.event("", "running", "retried by bob: fixed"), history.event("a", "running", "")]
    texts = [text for _, text in explain_step(run_of(plan_of(task("a")), step("a")), "a", *events, run_events=of_run)]
    assert texts == [
        "an attempt was lost with its member graft-2",
        "an attempt was lost with the process that ran it",
        "it was retried by ann",
        "it was resolved by ann: not paid",
        "the run was retried",
        "attempts 1 to 2 failed: exit.1",
    ]
    retried = [history.event("a", "failed"), again[1]]
    assert explain_step(run_of(plan_of(task("a")), step("a")), "a", *retried, run_events=again[:1]) == [
        ("generation", "the run was retried by bob: fixed")
    ]


# Compensation


def test_step_and_undo_reference_each_other_and_failure() -> None:
    plan = plan_of(task("a", undo=task("u")), task("bad", "a"))
    undo = step("a.undo", "waiting", reason="gave up after 1 attempt: exit.1")
    view = run_of(plan, step("a"), BAD, undo, status="cancelling", reason=STOPPED)
    because = "because bad failed in the run: exit.1: it exited with 1"
    assert explain_step(view, "a") == [
        ("undone", f"its undo, a.undo, is waiting: gave up after 1 attempt: exit.1, {because}")
    ]
    assert explain_step(view, "a.undo")[-1] == ("undoes", f"it compensates for a, {because}")


def test_a_loser_is_undone_for_the_race_and_not_for_a_contained_failure() -> None:
    racers = task("a"), task("b", undo=task("u")), task("bad", on_failure="continue")
    plan = plan_of(*racers, task("c", "a", "b", "bad", join="any_succeeded"))
    steps = step("a", ended_at=START), step("b", ended_at=START + 1), BAD, step("c"), step("b.undo")
    view = run_of(plan, *steps, status="succeeded")
    assert explain_step(view, "b") == [
        ("undone", "undone by b.undo, because a finished first, and c needs only one of them")
    ]


def test_undo_in_successful_run_is_explained(graft: Graft, write: Any) -> None:
    text = """
        [nodes.g]
        on_failure = "continue"
        nodes.x = { run = "true", undo = { run = "true" } }
        nodes.y = { needs = ["x"], fail = "no stock" }
    """
    write("flow.toml", text)
    assert graft("run", "flow.toml", "--id", "r").code == 0
    assert "undone by g/x.undo, because g/y failed in g" in graft("explain", "r", "g/x").out


def test_step_reports_run_waiting_for_concurrency_key() -> None:
    message = "waits for its turn: the key `x` is taken by run shop-0"
    assert one(task("a"), step("a", "pending"), status="queued", reason=message) == [("key", f"the run {message}")]


def test_partially_matching_catch_is_reported() -> None:
    both = ErrorRecord("group", "2 errors", cause=(error("g/a", "exit.3"), error("g/b", "exit.4")))
    failed = step("g", "failed", error=both, children=(step("g/a", "failed"), step("g/b", "failed")))
    blocks = (Block("group", "g", (task("a"), task("b"))),)
    message = ("failure", "no `catch` matches all of its errors: exit.3, exit.4")
    for on, is_reported in ((("exit.3",), True), (("exit",), False)):
        plan = plan_of(evolve(group("g", 1), catch=(Catch(on, "h"),)), task("h"), blocks=blocks)
        assert (message in explain_step(run_of(plan, failed), "g")) == is_reported


def test_caught_dependency_is_listed_once() -> None:
    plan = plan_of(task("bad", catch=(Catch(("exit.3",), "h"),)), task("h", after=("bad",)))
    tree = RunTree(run_of(plan, BAD, step("h", "skipped")))
    assert tree.needs(tree.steps["h"]) == [BAD]


def test_run_explanation_includes_every_retried_step() -> None:
    history = History()
    events = [history.event(path, "backing_off", "exit.1") for path in "ab"]
    view = run_of(plan_of(task("a"), task("b")), step("a"), step("b"), status="succeeded")
    lines = [line[0][0] for line in run_explanation_lines(explain_run(view, events, START)) if line]
    assert lines.count("  attempt 1 failed: exit.1") == 2


def test_undo_paths() -> None:
    assert list(undo_paths("ship/pick[2]/label")) == [
        "ship/pick[2]/label.undo",
        "ship/pick.undo[2]/label.undo",
        "ship.undo/pick.undo[2]/label.undo",
    ]


# Whole runs


def test_large_explanation_is_truncated() -> None:
    items = tuple(
        step(f"m[{i}]", "failed", reason=f"exit.{i}", started_at=START, ended_at=START + i) for i in range(99)
    )
    chain = [task("n0"), *(task(f"n{i}", f"n{i - 1}") for i in range(1, 50))]
    steps = [step(f"n{i}", started_at=START + 64 * i, ended_at=START + 64 * (i + 1)) for i in range(50)]
    m = step("m", "failed", started_at=START, ended_at=START + 99, children=items)
    view = run_of(plan_of(mapped("m"), *chain), m, *steps, status="failed")
    explanation = explain_run(view, [], START + 3200)
    lines = ["".join(text for text, _ in line) for line in run_explanation_lines(explanation)]
    assert f"… {99 - MAX_STEPS} more steps; use --json to see all" in lines
    assert sum(line.startswith("  n") for line in lines) == MAX_LINKS
    assert f"  … {50 - MAX_LINKS} shorter steps; use --json to see all" in lines
    assert sum(record["type"] == "link" for record in explanation.records()) == 50


# Command line

FLOW = """
    graft = 1
    name = "shop"
    [nodes.fetch]
    run = 'touch begun; until test -e go; do sleep 0.02; done'
    [nodes.charge]
    needs = ["fetch"]
    run = "true"
    undo = { run = "true" }
    [nodes.pick]
    needs = ["charge"]
    for_each = [1, 2]
    max_parallel = 1  # otherwise the failure could cancel the first item
    run = 'test "$N" = 1'
    env = { N = "${ item }" }
    retry = { attempts = 2, initial = "1ms" }
    [nodes.ship]
    needs = ["pick"]
    run = "true"
"""


def records(graft: Graft, *args: str) -> list[dict[str, Any]]:
    code, out, err = graft("explain", *args, "--json")
    assert code == 0, err
    return [json.loads(line) for line in out.splitlines()]


def test_a_run_that_was_killed_and_resumed(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", FLOW)
    with Program("run", "flow.toml", "--id", "r", cwd=tmp_path) as program:
        until_sync((tmp_path / "begun").exists)
        assert graft("explain", "r").out.count("So far it has taken") == 1
        assert "ultimately blocked by fetch, which is running" in graft("explain", "r/ship").out
        program.send(signal.SIGKILL)
        program.end()
    (held,) = records(graft, "r", "fetch")
    assert (held["status"], held["causes"][0]["why"]) == ("interrupted", "paused")
    write("go", "")
    assert graft("resume", "r").code == 1
    run, *rest = records(graft, "r")
    assert run["spent"].keys() == ACTIVITIES.keys()
    assert run["spent"]["held"] > 0
    assert sum(run["spent"].values()) == run["elapsed_ms"]
    links = [record for record in rest if record["type"] == "link"]
    assert [link["until"] for link in links[:-1]] == [link["since"] for link in links[1:]]
    assert sum(link["took_ms"] for link in links) == run["elapsed_ms"]
    on_path = [link["path"] for link in links if link["path"]]
    assert [path for path in on_path if path != "pick"] == ["fetch", "charge", "pick[0]", "pick[1]", "charge.undo"]
    of_steps = {
        record["path"]: [cause["why"] for cause in record["causes"]] for record in rest if record["type"] == "step"
    }
    assert of_steps["fetch"] == ["lost"]
    assert of_steps["pick[1]"] == ["retry"]
    assert of_steps["ship"] == ["failure"]
    assert of_steps["charge"] == ["undone"]
    (charge,) = records(graft, "r/charge")
    assert charge["causes"][0]["steps"] == ["charge.undo"]
    assert "because pick[1] failed" in charge["causes"][0]["text"]


def test_step_history_spans_group_retry(graft: Graft, write: Any) -> None:
    write("flow.toml", "[nodes.g.nodes.a]\nrun = 'true'\n[nodes.g.nodes.b]\nneeds = ['a']\nrun = 'test -e go'")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("go", "")
    assert graft("retry", "r", "--from", "g").code == 0
    explained = graft("explain", "r", "g/a").out
    assert explained.count("  succeeded\n") == 2
    assert "the run was retried" in explained


def test_codes_as_json(graft: Graft) -> None:
    (one_code,) = graft("explain", "gr010", "--json").out.splitlines()
    assert json.loads(one_code)["code"] == "GR010"
    every = [json.loads(line) for line in graft("explain", "--json").out.splitlines()]
    assert json.loads(one_code) in every


@pytest.mark.parametrize("has_runs", [False, True])
def test_a_word_that_is_no_run_gets_the_usage(graft: Graft, write: Any, has_runs: bool) -> None:
    if has_runs:
        write("flow.toml", "nodes.a.value = 1")
        assert graft("run", "flow.toml").code == 0
    result = graft("explain", "join")
    assert result.code == 2
    assert ("--data DIR" in result.err) != has_runs
    assert "`graft explain` takes an error code" in result.err
    assert "docs/reference/flow-file.md" in result.err
