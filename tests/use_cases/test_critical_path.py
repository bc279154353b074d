"""Critical paths and time breakdowns, for fixed and generated runs, including clock jumps."""

from __future__ import annotations

from itertools import pairwise

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from graft.api.runs import EventView, RunView, StepView
from graft.plan import Block, Node
from graft.statuses import INTERRUPTED, LOST_MEMBER, SLEEPING, STATUSES
from graft.use_cases.explanations.critical_path import PathLink, critical_path
from graft.use_cases.explanations.run_tree import RunTree
from graft.use_cases.explanations.time_spent import ACTIVITIES, TimeSpent
from tests.support.plans import START, group, mapped, plan_of, run_of, step, task


def at(path: str, started: int, finished: int | None, status: str = "succeeded", **more: object) -> StepView:
    """Build a step view with times in milliseconds since the run started."""
    return step(
        path, status, started_at=START + started, ended_at=None if finished is None else START + finished, **more
    )


def event(timestamp: int, path: str, what: str, reason: str = "") -> EventView:
    return EventView(timestamp + 1, "shop-1", START + timestamp, path, what, reason, 1)


def links(view: RunView, until: int) -> list[tuple[str, int, int]]:
    path = critical_path(RunTree(view), START, START + until)
    return [(link.path, link.since - START, link.until - START) for link in path]


def spent(view: RunView, until: int, *events: EventView) -> dict[str, int]:
    tree = RunTree(view)
    path = critical_path(tree, START, START + until)
    times = TimeSpent(tree, path, events)
    total: dict[str, int] = {}
    for link in path:
        for kind, ms in times.breakdown(link).items():
            total[kind] = total.get(kind, 0) + ms
    return total


# Path selection


def test_path_follows_last_finished_dependency() -> None:
    plan = plan_of(task("a"), task("b"), task("c", "a", "b"), task("d"))
    view = run_of(plan, at("a", 0, 30), at("b", 0, 50), at("c", 50, 90), at("d", 0, 80))
    assert links(view, 90) == [("b", 0, 50), ("c", 50, 90)]


def test_path_descends_into_groups_and_maps() -> None:
    inner = Block("group", "g", (task("x"), task("y", "x")))
    plan = plan_of(group("g", 1), mapped("m", "g"), blocks=(inner,))
    items = (at("m[0]", 30, 40), at("m[1]", 30, 35), at("m[2]", 35, 60))  # two at a time
    view = run_of(plan, at("g", 0, 30, children=(at("g/x", 0, 10), at("g/y", 10, 28))), at("m", 30, 60, children=items))
    assert links(view, 61) == [
        *(("g/x", 0, 10), ("g/y", 10, 28), ("g", 28, 30)),
        *(("m[1]", 30, 35), ("m[2]", 35, 60), ("", 60, 61)),
    ]


def test_finally_and_undo_follow_preceding_step() -> None:
    plan = plan_of(task("a", undo=task("undo")), task("b", "a"), finals=(task("f"),))
    failed = at("b", 10, 20, "failed", reason="exit.1")
    view = run_of(plan, at("a", 0, 10), failed, at("a.undo", 20, 50), at("f", 50, 55))
    assert links(view, 55) == [("a", 0, 10), ("b", 10, 20), ("a.undo", 20, 50), ("f", 50, 55)]


def test_cancelled_step_follows_failure_that_cancelled_it() -> None:
    plan = plan_of(task("slow"), task("a"), task("bad", "a"))
    slow = at("slow", 0, 35, "cancelled", reason="a step failed: exit.1")
    view = run_of(plan, slow, at("a", 0, 10), at("bad", 10, 20, "failed", reason="exit.1"))
    assert links(view, 35) == [("a", 0, 10), ("bad", 10, 20), ("slow", 20, 35)]


def test_path_of_active_run_ends_at_longest_running_step() -> None:
    plan = plan_of(task("a"), task("b", "a"), task("c", "a"), task("d", "b"))
    view = run_of(
        plan, at("a", 0, 10), at("b", 10, None, "running"), at("c", 40, None, "running"), step("d", "pending")
    )
    assert links(view, 100) == [("a", 0, 10), ("b", 10, 100)]


def test_hidden_iterations_are_attributed_to_loop() -> None:
    plan = plan_of(task("poll"))
    view = run_of(plan, at("poll", 0, 100, rounds=9, children=(at("poll[7]", 70, 80), at("poll[8]", 80, 100))))
    assert links(view, 100) == [("poll", 0, 70), ("poll[7]", 70, 80), ("poll[8]", 80, 100)]
    events = (event(0, "poll", "running"), event(70, "poll[7]", "running"), event(80, "poll[8]", "running"))
    assert spent(view, 100, *events) == {"ran": 100}


# Time breakdown


def test_waits_are_classified() -> None:
    plan = plan_of(task("a", uses=(("db", 1),)), task("b"))
    view = run_of(plan, at("a", 0, 100))
    events = [
        *(event(0, "a", "queued"), event(10, "a", "running"), event(30, "a", "backing_off", "exit.1")),
        *(event(35, "a", "queued", "waits for its turn"), event(40, "a", "waiting", SLEEPING)),
        *(
            event(50, "a", "waiting", "gave up after 2 attempts"),
            event(60, "a", "uncertain"),
            event(80, "a", "running"),
        ),
    ]
    expected = {"pool": 10, "ran": 40, "backoff": 5, "key": 5, "timer": 10, "person": 10, "doubt": 20}
    assert spent(view, 100, *events) == expected


def test_run_time_accrues_during_pause_but_not_downtime() -> None:
    plan = plan_of(task("a"))
    idle = ((START + 20, START + 30), (START + 50, START + 80))
    view = run_of(plan, at("a", 0, 100), idle=idle)
    events = [event(0, "a", "running"), event(20, "", "paused", "by ann")]
    lost = [event(80, "", "paused", INTERRUPTED), event(80, "a", "queued", LOST_MEMBER), event(80, "a", "running")]
    assert spent(view, 100, *events, *lost) == {"lost": 40, "paused": 10, "held": 30, "ran": 20}
    assert spent(evolve(view, idle=idle[:1]), 100, *events) == {"ran": 100}


def test_idle_time_before_retry_is_counted_separately() -> None:
    plan = plan_of(task("a"))
    view = run_of(plan, at("a", 80, 90), idle=((START + 12, START + 80),), generation=2)
    first = [event(0, "", "running"), event(0, "a", "running"), event(10, "a", "failed"), event(12, "", "failed")]
    second = [event(80, "", "running", "retried by ann"), event(80, "a", "running")]
    assert spent(view, 90, *first, *second) == {"ran": 20, "between": 2, "ended": 68}


# Properties


@st.composite
def schedules(draw: st.DrawFn) -> tuple[list[Node], dict[str, tuple[int, int, int]]]:
    """Generate nodes with their ready, start and finish times."""
    nodes: list[Node] = []
    times: dict[str, tuple[int, int, int]] = {}
    for number in range(draw(st.integers(1, 12))):
        needs = draw(st.lists(st.sampled_from(nodes), max_size=3, unique=True)) if nodes else []
        names = tuple(sorted(node.name for node in needs))
        ready = max((times[name][2] for name in names), default=0)
        started = ready + draw(st.integers(0, 5))
        nodes.append(task(f"n{number}", *names))
        times[nodes[-1].name] = (ready, started, started + draw(st.integers(0, 20)))
    return nodes, times


@pytest.mark.release
@given(schedules())
def test_path_is_dependency_chain_spanning_run(
    schedule: tuple[list[Node], dict[str, tuple[int, int, int]]],
) -> None:
    nodes, times = schedule
    total = max(finished for _, _, finished in times.values())
    view = run_of(plan_of(*nodes), *(at(name, ready, finished) for name, (ready, _, finished) in times.items()))
    path = links(view, total)
    assert sum(until - since for _, since, until in path) == total
    named = {node.name: node for node in nodes}
    for (before, _, _), (after, since, _) in pairwise(path):
        assert times[before][2] == since == times[after][0]
        assert before in _upstream(named, after)  # zero-duration steps between them are omitted
    happened = [(timestamp, name, "queued") for name, (timestamp, _, _) in times.items()]
    happened += [(timestamp, name, "running") for name, (_, timestamp, _) in times.items()]
    parts = spent(view, total, *(event(*item) for item in sorted(happened, key=lambda item: item[0])))
    waited = sum(times[name][1] - times[name][0] for name, _, _ in path)
    assert {"ran": total - waited, "slot": waited} == {"ran": 0, "slot": 0} | parts


def _upstream(nodes: dict[str, Node], name: str) -> set[str]:
    ancestors: set[str] = set()
    waiting = [name]
    while waiting:
        needs = set(nodes[waiting.pop()].needs) - ancestors
        ancestors |= needs
        waiting += needs
    return ancestors


TIMESTAMPS = st.integers(-50, 150).map(lambda ms: START + ms)
PATHS = ("a", "b", "m", "m[0]", "m[1]", "m[2]", "a.undo", "f")


@st.composite
def wild_runs(draw: st.DrawFn) -> tuple[RunView, list[EventView]]:
    """Generate arbitrary timestamps and statuses, since the system clock can jump at any time."""

    def any_step(path: str, *children: StepView) -> StepView:
        status, started, finished = draw(st.tuples(st.sampled_from(list(STATUSES)), *[st.none() | TIMESTAMPS] * 2))
        return step(path, status, started_at=started, ended_at=finished, children=children)

    plan = plan_of(task("a", undo=task("u")), task("b", "a"), mapped("m", "a"), finals=(task("f"),))
    steps = [any_step(path) for path in ("a", "b", "a.undo", "f")]
    steps.append(any_step("m", *(any_step(f"m[{i}]") for i in range(3))))
    idle = draw(st.lists(st.tuples(TIMESTAMPS, TIMESTAMPS | st.just(0)), max_size=3))
    events = [
        EventView(number, "shop-1", timestamp, path, what, reason, 1)
        for number, (timestamp, path, what, reason) in enumerate(
            draw(
                st.lists(
                    st.tuples(
                        TIMESTAMPS,
                        st.sampled_from(("", *PATHS)),
                        st.sampled_from(("paused", "resumed", "caught", *STATUSES)),
                        st.sampled_from(("", LOST_MEMBER, SLEEPING, INTERRUPTED)),
                    ),
                    max_size=20,
                )
            )
        )
    ]
    return run_of(plan, *steps, idle=tuple(idle)), events


@given(wild_runs(), st.integers(0, 120))
def test_durations_add_up_despite_clock_jumps(wild: tuple[RunView, list[EventView]], until: int) -> None:
    view, events = wild
    tree = RunTree(view)
    path = critical_path(tree, START, START + until)
    ends = [START, *(link.until for link in path)]
    assert [link.since for link in path] == ends[:-1]
    assert ends[-1] == START + until
    times = TimeSpent(tree, path, events)
    for link in path:
        parts = times.breakdown(link)
        assert sum(parts.values()) == link.until - link.since > 0
        assert min(parts.values()) > 0
        assert parts.keys() <= ACTIVITIES.keys()


def test_large_map_is_not_quadratic() -> None:
    """The items are sequential, so a linear search for each predecessor would take minutes."""
    items = tuple(at(f"m[{i}]", i, i + 1) for i in range(20_000))
    path = critical_path(
        RunTree(run_of(plan_of(mapped("m")), at("m", 0, 20_000, children=items))), START, START + 20_000
    )
    assert path[-1] == PathLink("m[19999]", START + 19_999, START + 20_000)
    assert len(path) == 20_000
