"""Descriptions of a run whose process has died."""

from __future__ import annotations

from graft.cli.render.explanations import run_explanation_lines, step_explanation_lines
from graft.cli.render.step_details import step_lines
from graft.use_cases.explanations.causes import find_causes
from graft.use_cases.explanations.explanation import StepExplanation, explain_run
from graft.use_cases.explanations.run_tree import RunTree
from graft.use_cases.explanations.step_details import StepDetails
from graft.use_cases.operations.runs import describe_resume
from tests.support.plans import mapped, plan_of, run_of, step, task

PLAN = plan_of(task("a"), mapped("each"), task("b", "each"))
ITEMS = (step("each[0]"), step("each[1]", "running", started_at=1))
MAP_STEP = step("each", "running", children=ITEMS, map_total=5, map_done=1)
RUN = run_of(PLAN, step("a"), MAP_STEP, step("b", "pending"), paused="interrupted")


def test_unstarted_items_count_as_pending() -> None:
    assert describe_resume(RUN) == [
        "resume shop-1 (shop): 2 of 7 steps have already finished",
        "  restarts: each[1]",
        "  pending: 4 steps",
    ]


def test_never_started_queued_step_is_not_a_restart() -> None:
    run = run_of(PLAN, step("a", "queued"), step("b", "queued", member="local"), paused="interrupted")
    assert describe_resume(run)[1:] == ["  restarts: b", "  pending: 1 step"]


def test_a_map_that_has_not_started_counts_as_its_items() -> None:
    run = run_of(PLAN, step("a"), step("each", "running", map_total=3, map_done=0), paused="interrupted")
    assert describe_resume(run)[0].startswith("resume shop-1 (shop): 1 of 4 steps")


def test_steps_in_group_are_counted_individually() -> None:
    inside = (step("load/a"), step("load/b", "running", started_at=1), step("load/c", "pending"))
    run = run_of(PLAN, step("a"), step("load", "running", children=inside), paused="interrupted")
    assert describe_resume(run) == [
        "resume shop-1 (shop): 2 of 4 steps have already finished",
        "  restarts: load/b",
        "  pending: 1 step",
    ]


def test_no_step_is_shown_as_running() -> None:
    detail = StepDetails(RUN, ITEMS[1], None, ())
    for lines in (
        run_explanation_lines(explain_run(RUN, [], 0)),
        step_explanation_lines(
            StepExplanation(tree := RunTree(RUN), step := tree.steps["each[1]"], find_causes(tree, step), [], [])
        ),
        step_lines(detail, flags="", unicode=True),
    ):
        text = "\n".join("".join(segment for segment, _ in line) for line in lines)
        assert "each[1]" in text
        assert "interrupted" in text
        assert "running" not in text
