"""The lines of a run's summary that say why cached steps ran."""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from typing import Final

from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import RunView
from graft.errors import GraftError
from graft.reasons import parse_reason
from graft.use_cases.explanations.outline import node_at, plan_path, run_nodes
from graft.utilities.safe_text import plain_text

MAX_ITEMS: Final = 3  # explained steps of one node
MAX_LINES: Final = 8
MAX_REQUESTS: Final = 24  # A step without an earlier result costs a request, too.


async def fetch_cache_misses(source: RunReader, view: RunView) -> list[str]:
    """Return the reasons for the first few cache misses. A step without an earlier result has none."""
    from graft.engine.driver.state.cache_misses import RAN_BECAUSE  # A client starts faster without it.

    lines: list[str] = []
    with suppress(GraftError):  # The run's outcome is already known.
        by_node = await _executed_steps(source, view)
        # Each node gets its turn before a second item of any, so that a wide map cannot hide the others.
        turns = (paths[item] for item in range(MAX_ITEMS) for paths in by_node if item < len(paths))
        reasons: dict[str, str] = {}
        for path in islice(turns, MAX_REQUESTS):
            why_ran = (await source.step(view.run_id, path, summarize=True)).why_ran
            if why_ran.startswith(RAN_BECAUSE):
                reasons[path] = why_ran.removeprefix("it ")
            elif why_ran:  # The whole run ignores the cache.
                break
            if len(reasons) == MAX_LINES:
                break
        executed = [path for paths in by_node for path in paths]
        lines += (plain_text(f"{path} {reasons[path]}") for path in executed if path in reasons)
        if lines and len(executed) > len(lines):
            lines.append(f"{len(executed) - len(lines)} more missed the cache: `graft explain RUN STEP` says why")
    return lines


async def _executed_steps(source: RunReader, view: RunView) -> list[list[str]]:
    """Return the paths of the cached steps that ran and succeeded, grouped by node."""
    nodes = run_nodes(view)
    if not any(node.cache for node in nodes.values()):
        return []
    if any(step.left_out and step.map_total for step in walk_steps(view.steps)):  # It omits the items of wide maps.
        view = await source.get(view.run_id, summarize=True)
        nodes = run_nodes(view)
    by_node: dict[str, list[str]] = {}
    for step in walk_steps(view.steps):
        if (
            step.status == "succeeded"
            and step.attempt
            and not step.children
            and parse_reason(step.reason).kind != "cached"
        ):
            with suppress(KeyError):
                if node_at(nodes, step.path).cache is not None:
                    by_node.setdefault(plan_path(step.path), []).append(step.path)
    return list(by_node.values())
