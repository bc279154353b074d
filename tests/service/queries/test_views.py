"""Single-step, brief and paginated views agree with full views."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from graft.api.runs import StepView
from graft.api.starts import Start
from graft.cli.render.run_details import run_lines
from graft.engine.driver.state.view import StateView
from graft.engine.records import Step
from graft.interfaces import WriteBatch
from graft.member.embedded.engine import open_embedded
from graft.raft.driver.overlay import Overlay
from graft.service.queries import run_views
from graft.service.queries.history import RunReader, open_history
from graft.statuses import FINAL
from graft.storage.memory import MemoryStore
from graft_dsl import compile_text
from tests.support.waiting import until

FLOW = """
graft = 1
name = "looks"

[nodes.pick]
for_each = "${ range(30) }"
flow = "./sub.toml"
with = { n = "${ item }" }

[nodes.last]
needs = ["pick"]
run = "%s"
"""
SUB = """
graft = 1
name = "sub"

[params.n]
type = "int"

[nodes.one]
value = "${ params.n * 2 }"

[nodes.fails]
needs = ["one"]
run = "exit 3"
on_failure = "continue"
retry = { attempts = 2, initial = "1ms" }
"""


def steps(views: tuple[StepView, ...]) -> Iterator[StepView]:
    for view in views:
        yield view
        yield from steps(view.children)


def compare(graft: RunReader, run_id: str) -> None:
    whole, events = graft.run_view(run_id), list(graft.events(run_id))
    for step in steps(whole.steps):
        around = graft.run_view(run_id, step.path)
        assert next(step_view for step_view in steps(around.steps) if step_view.path == step.path) == step
        assert (around.status, around.waiting) == (whole.status, whole.waiting)
        assert graft.step_events(run_id, step.path) == [event for event in events if event.path == step.path]
    assert graft.step_events(run_id, "nothing") == []


@pytest.mark.release
async def test_single_step_view_matches_the_full_view(tmp_path: Path) -> None:
    (tmp_path / "sub.toml").write_text(SUB)
    data = tmp_path / ".graft"
    finished, live = (
        compile_text(FLOW % command, filename=str(tmp_path / "flow.toml"), base=tmp_path).plan
        for command in ("true", "sleep 300")
    )
    with trio.fail_after(120):
        async with open_embedded(data) as graft:
            first = await graft.start_run(Start(finished, {}, base=tmp_path))
            await graft.wait_end(first)
            second = await graft.start_run(Start(live, {}, base=tmp_path))
            await until(lambda: graft.host.running == 1 and graft.step_result(second, "last").status == "running")
            for run_id in (first, second):
                compare(graft, run_id)
            assert [run.run_id for run in graft.live_runs()] == [second]
            await graft.cancel(second)
            await graft.wait_end(second)
    with open_history(data) as history:
        for run_id in (first, second):
            compare(history, run_id)
        assert history.live_runs() == []
        assert {run.status for run in history.runs()} <= FINAL


WIDE = """
graft = 1
name = "wide"

[nodes.each]
for_each = "${ range(40) }"
tolerate = %d
skip_on = [99]
run = 'case $N in %s esac'
env = { N = "${ item }" }
undo = { run = "true" }
"""


@pytest.mark.parametrize(
    ("tolerate", "cases", "most_read"),
    [
        (0, "", 1),
        (1, "35) exit 1;; 37) exit 99;;", 6),
        (0, "20) exit 1;;", 200),
        (1, "3) exit 1;; 30) sleep 300;;", 200),
    ],
    ids=["all succeed", "some near its end do not", "it is undone", "it goes on"],
)
async def test_brief_view_of_a_wide_map_renders_like_the_full_view(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, tolerate: int, cases: str, most_read: int
) -> None:
    monkeypatch.setattr(run_views, "WIDE_MAP", 20)
    read: list[Step] = []

    def steps_in(view: StateView, run: int, scope: int, real: Any = StateView.steps_in) -> Iterator[Step]:
        for step in real(view, run, scope):
            read.extend([step] if scope else [])
            yield step

    def is_at_rest() -> bool:
        view = graft.run_view(run_id)
        return view.status in FINAL or ("sleep" in cases and view.steps[0].map_done == 39)

    async with open_embedded(tmp_path / ".graft") as graft:
        run_id = await graft.start_run(Start(compile_text(WIDE % (tolerate, cases)).plan, {}, base=tmp_path))
        await until(is_at_rest)
        whole = graft.run_view(run_id)
        monkeypatch.setattr(StateView, "steps_in", steps_in)
        brief = graft.run_view(run_id, brief=True)
    assert len(read) <= most_read
    assert brief.steps[0].left_out == len(whole.steps[0].children) - len(brief.steps[0].children)
    assert brief.counts == whole.counts
    assert list(run_lines(brief, 0, everything=False, unicode=True)) == list(
        run_lines(whole, 0, everything=False, unicode=True)
    )


KEYS = st.binary(min_size=1, max_size=2)


ROWS = st.dictionaries(KEYS, st.binary(max_size=1))
CHANGES = st.dictionaries(KEYS, st.none() | st.binary(max_size=1))


@pytest.mark.release
@given(ROWS, CHANGES, KEYS, KEYS)
def test_pagination_matches_a_scan(
    stored: dict[bytes, bytes], coming: dict[bytes, bytes | None], start: bytes, stop: bytes
) -> None:
    store, overlay = MemoryStore(), Overlay()
    store.commit(WriteBatch(changes=[("runs", key, value) for key, value in stored.items()]))
    overlay.take(("runs", key, value) for key, value in coming.items())
    view = StateView(store, overlay)
    for end in (None, stop):
        rows = view.scan("runs", start, end)
        assert list(view.pages("runs", start, end)) == rows
        assert list(view.pages("runs", start, end, reverse=True)) == rows[::-1]
