"""The live view's model: event handling, row selection and bounded frame size."""

from __future__ import annotations

from collections import Counter
from typing import Any

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from graft.api.runs import MapView, StepProgress
from graft.cli.render.board import Board, Row, label_of, render_row
from graft.cli.render.plain import PlainLines
from graft.cli.render.run_details import MAX_ITEMS, tree_lines
from graft.errors import UsageError
from graft.plan import Block, Plan, Repeat
from graft.statuses import BETWEEN_ITERATIONS, INTERRUPTED
from graft.use_cases.connections.data_directory import find_step
from tests.support.plans import START, History, error, flow_node, group, mapped, plan_of, run_of, sleep, step, task

BLOCKS = (Block("group", "ship", (task("label"), task("handover", "label"))),)
PLAN = plan_of(task("fetch"), mapped("pick", "fetch"), group("ship", 1, "pick"), blocks=BLOCKS)


def board_after(*events: tuple[Any, ...], plan: Plan = PLAN) -> Board:
    board, history = Board(plan), History()
    for event in events:
        board.apply(history.event(*event))
    return board


def text(rows: list[Row], now: int = START + 10_000) -> list[str]:
    return ["".join(segment for segment, _ in render_row(row, now, 12)) for row in rows]


def test_rows_follow_run_events() -> None:
    board = board_after(("", "running"), ("fetch", "running"))
    assert text(board.rows(10)) == ["● fetch     9.8s", "· pick", "· ship"]
    history = History()
    history.seq = 2
    board.apply(history.event("fetch", "succeeded"))
    board.apply(history.event("pick", "running"))
    board.line("pick").total = 3
    for item in ("pick[0]", "pick[1]", "pick[2]"):
        board.apply(history.event(item, "running"))
    board.apply(history.event("pick[1]", "succeeded"))
    assert text(board.rows(10)) == [
        "✓ fetch     100ms",
        "● pick 1/3  9.6s",
        "  ● pick[0]  9.5s",
        "  ● pick[2]  9.3s",
        "· ship",
    ]


def test_cancelled_items_are_not_counted_as_done() -> None:
    board = board_after(("pick", "running"), ("pick[0]", "failed", "exit.1"), ("pick[1]", "cancelled", "1 of 2 failed"))
    assert any("pick 0/2, 1 failed, 1 cancelled" in line for line in text(board.rows(10)))


def test_failures_and_retries_show_reason() -> None:
    board = board_after(
        ("fetch", "running"),
        ("fetch", "backing_off", "http.503: unavailable"),
        ("pick", "running"),
        ("pick[0]", "failed", "exit.1"),
        ("pick[1]", "running"),
    )
    assert text(board.rows(10)) == [
        "↻ fetch     9.9s  http.503: unavailable",
        "● pick 0/2, 1 failed  9.7s",
        "  ✗ pick[0]  exit.1",
        "  ● pick[1]  9.5s",
        "· ship",
    ]


def test_caught_failure_is_not_styled_as_error() -> None:
    board = board_after(("fetch", "running"), ("fetch", "failed", "exit.1"), ("fetch", "caught", "by pick"))
    segments = render_row(board.rows(10)[0], START + 10_000, 12)
    assert "".join(segment for segment, _ in segments) == "✗ fetch     100ms  exit.1, caught by pick"
    assert {style for _, style in segments} == {"", "yellow", "dim"}


@pytest.mark.parametrize("is_group", [False, True])
def test_loop_counts_iterations_and_retains_only_active_ones(is_group: bool) -> None:
    """A loop may have many iterations. The delay between them counts as a timer."""
    repeat = Repeat(("const", True), 100_000)
    node = attrs.evolve(group("poll", 1) if is_group else task("poll"), repeat=repeat)
    rounds = [(f"poll[{i}]", what) for i in range(50) for what in ("running", "succeeded")]
    rest = ("poll[50]", "waiting", BETWEEN_ITERATIONS)
    board = board_after(("poll", "running"), *rounds, rest, plan=plan_of(node, blocks=BLOCKS))
    assert text(board.rows(10))[0].startswith("● poll 50 iterations")
    assert text(board.rows(10))[1] == "  ◌ poll[50]  between iterations"
    assert list(board.root.children["poll"].children) == ["poll[50]"]
    assert board.is_idle(timers_count=False)
    assert not board.is_idle(timers_count=True)
    history = History()
    history.seq = 200
    board.apply(history.event("poll[50]", "running"))
    assert not board.is_idle(timers_count=False)


def test_wide_map_discards_successful_items() -> None:
    board, history = board_after(("pick", "running")), History()
    board.set_items(board.line("pick"), MapView(1001))
    for item in range(1000):
        board.apply(history.event(f"pick[{item}]", "failed" if item == 7 else "succeeded"))
    assert list(board.line("pick").children) == ["pick[7]"]
    assert label_of(board.line("pick")) == "pick 999/1001, 1 failed"
    board.apply(history.event("pick[9]", "succeeded"))  # duplicate event
    assert (label_of(board.line("pick")), board.counts["succeeded"]) == ("pick 999/1001, 1 failed", 999)
    board.apply(history.event("pick[8]", "running"))  # the run was upgraded
    assert (label_of(board.line("pick")), board.counts["succeeded"]) == ("pick 998/1001, 1 failed", 998)


def test_unmaterialized_items_are_pending_rather_than_unknown() -> None:
    made = tuple(step(f"pick[{item}]", "queued") for item in range(20))
    view = run_of(PLAN, step("pick", "running", children=made, map_total=5000))
    assert "  … 20 queued, 4980 pending" in [
        "".join(text for text, _ in line) for line in tree_lines(Board.of(view), 0)
    ]
    with pytest.raises(UsageError, match=r"pick\[4000\] of run shop-1 has not started"):
        find_step(view, "pick[4000]")
    with pytest.raises(UsageError, match="has no step"):
        find_step(view, "pick[5000]")


def test_item_is_labelled_before_its_first_event() -> None:
    board = board_after(("pick", "running"))
    board.set_items(board.line("pick"), MapView(2, ("north", "south")))
    assert board.name_of("pick[1]") == "pick[1] south"


def test_a_second_attempt_is_counted() -> None:
    board = board_after(("fetch", "running", "", 2))
    assert text(board.rows(10))[0] == "● fetch     9.9s  attempt 2"


def test_group_and_subflow_steps_are_nested() -> None:
    plan = plan_of(
        group("ship", 1),
        flow_node("sub", 2),
        blocks=(BLOCKS[0], Block("flow", "sub", (mapped("each"),))),
    )
    board = board_after(
        ("ship", "running"),
        ("ship/label", "running"),
        ("sub", "running"),
        ("sub/each", "running"),
        ("sub/each[a/b]", "running"),
        plan=plan,
    )
    assert [(row.depth, row.line.path) for row in board.rows(10) if row.line] == [
        (0, "ship"),
        (1, "ship/label"),
        (1, "ship/handover"),
        (0, "sub"),
        (1, "sub/each"),
        (2, "sub/each[a/b]"),
    ]
    assert board.line("sub/each[a/b]").node is board.line("sub/each").node


@pytest.mark.parametrize("limit", [3, 5, 12])
def test_overflowing_rows_are_summarized(limit: int) -> None:
    plan = plan_of(*(task(f"n{i}") for i in range(1000)))
    events: list[tuple[str, ...]] = [(f"n{i}", "succeeded") for i in range(500)]
    events += [(f"n{i}", "running") for i in range(500, 520)] + [("n600", "failed", "exit.1")]
    rows = board_after(*events, plan=plan).rows(limit)
    assert len(rows) == limit
    assert rows[0].line is not None
    assert rows[0].line.path == "n600"
    shown = Counter(row.line.status for row in rows if row.line)
    shown.update(dict(rows[-1].more))
    assert shown == {"succeeded": 500, "running": 20, "failed": 1, "pending": 479}


def test_frame_visits_few_lines_of_large_run() -> None:
    """10,000 steps, all running or queued: choosing rows must not walk them."""
    board = board_after(("pick", "running"), *((f"pick[{i}]", "running") for i in range(10_000)))
    touched = 0
    lines = board.line("pick").active

    class Counting(dict):  # type: ignore[type-arg]
        def values(self):  # type: ignore[no-untyped-def]
            nonlocal touched
            for value in super().values():
                touched += 1
                yield value

    board.line("pick").active = Counting(lines)
    rows = board.rows(30)
    assert len(rows) <= 30
    assert touched <= 40


statuses = st.sampled_from(["queued", "running", "succeeded", "failed", "backing_off", "waiting", "cancelled"])
paths = st.sampled_from(["fetch", "pick", "pick[0]", "pick[1]", "pick[2]", "ship", "ship/label", "ship/handover"])


@pytest.mark.release
@given(st.lists(st.tuples(paths, statuses), max_size=40), st.integers(1, 12))
def test_counts_and_tables_agree_with_the_lines(events: list[tuple[str, str]], limit: int) -> None:
    board = board_after(*events)
    for line in [board.root, *map(board.line, ("pick", "ship"))]:
        assert +Counter(line.counts) == Counter(child.status for child in line.children.values())
        assert list(line.bad.values()) == [c for c in line.bad.values() if c.status == "failed"]
        assert {c.path for c in line.children.values() if c.status == "failed"} == line.bad.keys()
    assert len(board.rows(limit)) <= limit


@pytest.mark.parametrize(
    ("events", "timers_count", "idle"),
    [
        ([("a", "running"), ("nap", "waiting")], True, False),
        ([("a", "waiting", "gave up"), ("nap", "succeeded")], True, True),
        ([("a", "waiting", "gave up"), ("nap", "waiting")], True, False),
        ([("a", "waiting", "gave up"), ("nap", "waiting")], False, True),
        ([("a", "succeeded"), ("nap", "waiting")], False, True),
        ([("a", "backing_off"), ("nap", "succeeded")], False, False),
        ([("a", "queued")], False, False),
        ([("a", "queued"), ("", "paused", "internal")], False, True),
        ([("a", "running"), ("", "paused", "internal")], False, False),
        ([("a", "queued"), ("", "paused", "internal"), ("", "resumed")], False, False),
        ([], False, False),
    ],
)
def test_idle_detection(events: list[tuple[str, ...]], timers_count: bool, idle: bool) -> None:
    board = board_after(*events, plan=plan_of(task("a"), sleep("nap")))
    assert board.is_idle(timers_count=timers_count) is idle


def test_board_can_be_built_from_run_view() -> None:
    view = run_of(
        PLAN,
        step("fetch", started_at=START + 200, ended_at=START + 300, attempt=1),
        step(
            "pick",
            "running",
            started_at=START + 400,
            map_total=3,
            map_done=1,
            children=(step("pick[0]", "succeeded"), step("pick[1]", "failed", error=error("pick[1]"))),
        ),
        step("ship", "pending", kind="nodes"),
    )
    assert text(Board.of(view).rows(10)) == [
        "✓ fetch     100ms",
        "● pick 1/3, 1 failed  9.6s",
        "  ✗ pick[1]  exit.1: it exited with 1",
        "· ship",
    ]


def test_large_map_is_collapsed_by_default() -> None:
    items = tuple(step(f"pick[{i}]", "failed" if i == 7 else "succeeded") for i in range(20))
    view = run_of(PLAN, step("fetch"), step("pick", "failed", children=items, map_total=20, map_done=20), step("ship"))
    lines = ["".join(segment for segment, _ in line) for line in tree_lines(Board.of(view), START)]
    assert lines == ["✓ fetch", "✗ pick 19/20, 1 failed", "  ✗ pick[7]", "  … 19 succeeded", "✓ ship"]
    assert len(tree_lines(Board.of(view), START, everything=True)) == 23


def test_items_of_a_killed_run_are_not_counted_as_running() -> None:
    items = tuple(step(f"pick[{i}]", "running") for i in range(MAX_ITEMS + 10))
    view = run_of(PLAN, step("pick", "running", children=items, map_total=len(items)), status="running")
    lines = tree_lines(Board.of(attrs.evolve(view, paused=INTERRUPTED)), START)
    assert "  … 10 interrupted" in ["".join(segment for segment, _ in line) for line in lines]


def test_label_of_unstarted_map() -> None:
    assert label_of(Board(PLAN).line("pick")) == "pick"


def test_step_duration_excludes_paused_time() -> None:
    board, history, written = Board(PLAN), History(), []
    lines = PlainLines(board, "shop-1", START, lambda segments: written.append("".join(text for text, _ in segments)))
    for path, what in (("fetch", "running"), ("", "paused"), ("", "resumed"), ("fetch", "succeeded")):
        event = history.event(path, what)
        lines.event(event, board.apply(event))
    assert written[-1].endswith("fetch    succeeded in 200ms")


def test_wide_map_prints_deciles_and_failures() -> None:
    board, history, written = Board(PLAN), History(), []
    lines = PlainLines(board, "shop-1", START, lambda segments: written.append("".join(text for text, _ in segments)))
    board.line("pick").total = 200
    for item in range(200):
        event = history.event(f"pick[{item}]", "failed" if item == 50 else "succeeded")
        lines.event(event, board.apply(event))
    assert len(written) == 9 + 1
    rows = [line.split(maxsplit=1)[1].split() for line in written]
    assert rows[0] == ["pick", "running:", "20/200"]
    assert rows[2][:2] == ["pick[50]", "failed"]
    assert rows[-1] == ["pick", "running:", "179/200,", "1", "failed"]


def test_running_step_shows_latest_progress() -> None:
    beating = attrs.evolve(task("fetch"), heartbeat_ms=1000)
    board = board_after(("fetch", "running"), plan=plan_of(beating))
    assert board.heartbeating == 1
    assert board.set_progress(StepProgress("fetch", "40%", START)) is board.line("fetch")
    assert board.set_progress(StepProgress("fetch", "40%", START)) is None
    assert board.set_progress(StepProgress("fetch", "", START)) is None, "only a sign of life"
    assert board.set_progress(StepProgress("gone", "x", START)) is None
    assert text(board.rows(10)) == ["● fetch     9.9s  40%"]
    board.apply(History().event("fetch", "succeeded"))
    assert board.heartbeating == 0
    assert "40%" not in text(board.rows(10))[0]
    assert board.set_progress(StepProgress("fetch", "50%", START)) is None, "it has ended"


@pytest.mark.parametrize(
    ("reason", "waits"), [("by ann: lunch", True), ("person", True), ("interrupted", False), ("store_full", False)]
)
def test_only_user_pause_is_waited_for(reason: str, waits: bool) -> None:
    board = board_after(("", "running"), ("fetch", "queued"), ("", "paused", reason))
    assert board.is_idle(timers_count=True) is not waits
    assert board.is_idle(timers_count=False)


def test_unplaceable_step_with_queue_timeout_counts_as_timer() -> None:
    limited = plan_of(attrs.evolve(task("fetch"), queue_timeout_ms=1000))
    expected_reason = "unplaceable: no live member has the label gpu"
    for plan, reason, ends in (
        (limited, expected_reason, True),
        (limited, "gave up after 3 attempts", False),
        (PLAN, expected_reason, False),
    ):
        board = board_after(("", "running"), ("fetch", "running"), ("fetch", "waiting", reason), plan=plan)
        assert board.is_idle(timers_count=True) is not ends
        board.apply(History().event("fetch", "queued"))
        assert board.sleeping == 0
