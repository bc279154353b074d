"""Reads modify neither the in-memory engine state nor pending writes."""

from __future__ import annotations

import tracemalloc
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from inspect import isasyncgenfunction, iscoroutinefunction, isfunction
from pathlib import Path
from typing import Any

import pytest
import trio

from graft.api.deployments import Deploy
from graft.api.starts import Start
from graft.engine.graph import Requirements
from graft.engine.state import State
from graft.errors import GraftError, UnknownRun
from graft.member.embedded.engine import Embedded, open_embedded
from graft_dsl import compile_text
from tests.support.images import image
from tests.support.waiting import until

FLOW = """
graft = 1
name = "reads"

[nodes.pick]
for_each = "${ [1, 2, 3] }"
max_parallel = 2
run = "sleep 3600"

[nodes.value]
value = "${ 1 + 1 }"
"""
SHORT = "graft = 1\nname = 'short'\n[nodes.one]\nvalue = '${ 1 }'\n"


def check_signal(graft, run):
    with pytest.raises(GraftError):
        graft.check_signal(run, "value", 1)


READS: dict[str, Callable[[Embedded, str], Any]] = {
    "artifacts": lambda graft, run: graft.artifacts(run),
    "active_runs": lambda graft, run: graft.active_runs(),
    "app_views": lambda graft, run: graft.app_views(),
    "workers": lambda graft, run: graft.workers("default"),
    "audit_page": lambda graft, run: graft.audit_page("changes"),
    "cached": lambda graft, run: graft.cached(),
    "check_signal": check_signal,
    "deployment": lambda graft, run: graft.deployment("short"),
    "deployments": lambda graft, run: graft.deployments(),
    "events": lambda graft, run: list(graft.events(run)),
    "has_schedules": lambda graft, run: graft.has_schedules(),
    "namespaces": lambda graft, run: graft.namespaces(),
    "active_hooks": lambda graft, run: graft.active_hooks(),
    "inbox": lambda graft, run: graft.inbox(),
    "cluster_inbox": lambda graft, run: graft.cluster_inbox(),
    "interrupted": lambda graft, run: graft.interrupted(),
    "listed_params": lambda graft, run: graft.listed_params(run),
    "live_runs": lambda graft, run: graft.live_runs(),
    "log_chunks": lambda graft, run: list(graft.log_chunks(run)),
    "map_items": lambda graft, run: graft.map_items(run, "pick"),
    "named_queues": lambda graft, run: graft.named_queues(),
    "number_of": lambda graft, run: graft.number_of(run),
    "output": lambda graft, run: graft.output(run, "value"),
    "progress": lambda graft, run: graft.progress(run),
    "queues": lambda graft, run: graft.queues(graft.wall_time()),
    "resolve_alias": lambda graft, run: pytest.raises(UnknownRun, graft.resolve_alias, "cart"),  # noqa: RUF061
    "resolve_token": lambda graft, run: pytest.raises(UnknownRun, graft.resolve_token, "unused"),  # noqa: RUF061
    "resources": lambda graft, run: graft.resources(),
    "run_ids": lambda graft, run: graft.run_ids(),
    "run_view": lambda graft, run: (graft.run_view(run), graft.run_view(run, "value")),
    "runs": lambda graft, run: graft.runs(),
    "scheduled_flows": lambda graft, run: graft.scheduled_flows(),
    "status": lambda graft, run: graft.status(run),
    "step_events": lambda graft, run: graft.step_events(run, "value"),
    "step_result": lambda graft, run: graft.step_result(run, "pick"),
    "tokens": lambda graft, run: graft.tokens(graft.wall_time()),
    "stored_output": lambda graft, run: graft.stored_output(run, "value"),
    "summary": lambda graft, run: graft.summary(run),
    "uses_bundle": lambda graft, run: graft.uses_bundle("0" * 64),
    "wall_time": lambda graft, run: graft.wall_time(),
    "last_event_at": lambda graft, run: graft.last_event_at(),
}


def test_state_image_detects_changes() -> None:
    state = State()
    before = image(state)
    assert before == image(state)
    state.placement._choices[Requirements("run")] = None  # type: ignore[assignment]
    assert image(state) != before
    assert image(OrderedDict(a=1, b=2)) != image(OrderedDict(b=2, a=1))


def test_every_read_method_is_covered() -> None:
    """New read methods must be added to `READS`."""
    names = {
        name
        for cls in Embedded.__mro__
        for name, attribute in vars(cls).items()
        if isfunction(attribute)
        and not name.startswith("_")
        and not (iscoroutinefunction(attribute) or isasyncgenfunction(attribute))
    }
    assert names == READS.keys()


@pytest.mark.release
async def test_a_read_changes_nothing(tmp_path: Path) -> None:
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            result = await graft.start_run(
                Start(compile_text(SHORT, filename="a.toml", base=tmp_path).plan, {}, base=tmp_path)
            )
            await graft.wait_end(result)
            await graft.deployment_operations.deploy(Deploy(graft.run_view(result).plan, "/"), "")
            live = await graft.start_run(
                Start(compile_text(FLOW, filename="b.toml", base=tmp_path).plan, {}, base=tmp_path)
            )
            await until(lambda: graft.host.running == 2 and graft.summary(live).status == "running")
            await until(lambda: graft.status(live) == "running" and graft.step_result(live, "value").out == b"2")
            for run, names in (
                (live, READS.keys()),
                (result, READS.keys() - {"map_items", "output", "stored_output", "step_result"}),
            ):
                for name in sorted(names):
                    state, coming = graft.host.engine.state, graft.host.driver.overlay
                    # The reader that the driver lends to the engine leads to caches, which reads may fill.
                    lent = frozenset({id(state.shelf.source)})
                    before = image(state, lent), image(coming)
                    READS[name](graft, run)
                    assert (image(state, lent), image(coming)) == before, f"{name} wrote something"
            await graft.cancel(live)


async def test_unknown_run_ids_are_not_cached(tmp_path: Path) -> None:
    """Any reader can send an ID as large as the message size limit."""
    async with open_embedded(tmp_path / ".graft") as engine:
        tracemalloc.start()
        try:
            for number in range(20):
                with suppress(UnknownRun):
                    engine.summary(str(number) + "x" * 2**20)
            retained, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert retained < 2**20
