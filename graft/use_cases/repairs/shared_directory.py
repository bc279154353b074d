"""The steps whose files another run in the same directory may have overwritten.

The runs of a backfill often pass data through a file of a fixed name. If only a script names that file, no footprint
shows that a later day has replaced it. All that Graft knows is that the same step has run there again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence

from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import RunView, StepView
from graft.dispatch.turns import is_unobserved
from graft.errors import UnknownRun
from graft.plan import Node
from graft.use_cases.explanations.outline import plan_path, run_nodes
from graft.use_cases.repairs.changes import FileChange


async def overwritten_steps(source: RunReader, run: RunView, reruns: Callable[[str], bool]) -> list[FileChange]:
    """Return a change for each kept step with unobserved files that another run has executed since."""
    steps = list(_unobserved_steps(run.steps, run_nodes(run), reruns))
    changes: list[FileChange] = []
    summaries = await source.list(name=run.name) if steps else ()
    for summary in summaries:
        if not steps:
            break
        since = min(step.started_at or 0 for step in steps)
        if summary.run_id == run.run_id or (summary.ended_at is not None and summary.ended_at < since):
            continue
        try:
            other = await source.get(summary.run_id, summarize=True)
        except UnknownRun:  # It has just been pruned.
            continue
        if other.flow_base != run.flow_base:
            continue
        latest = _latest_activity(other)
        event = f"may have been changed by run {other.run_id}"
        remaining = []
        for step in steps:
            node = plan_path(step.path)
            if latest.get(node, 0) > (step.started_at or 0):
                changes.append(FileChange(node, step.path, "the directory", "uses", event, is_recorded=True))
            else:
                remaining.append(step)
        steps = remaining
    return changes


def _unobserved_steps(
    steps: Sequence[StepView], nodes: Mapping[str, Node], reruns: Callable[[str], bool]
) -> Iterator[StepView]:
    """Yield the kept tasks that may have written files unseen. A map that is kept whole stands for its items."""
    for step in steps:
        node = nodes.get(plan_path(step.path))
        is_kept = step.status == "succeeded" and not reruns(step.path)
        if is_kept and node is not None and is_unobserved(node):
            yield step
        else:
            yield from _unobserved_steps(step.children, nodes, reruns)


def _latest_activity(run: RunView) -> dict[str, int]:
    """Return the latest time at which each node of a run is known to have been executing."""
    latest: dict[str, int] = {}
    for step in walk_steps(run.steps):
        if step.attempt or step.map_total:
            node = plan_path(step.path)
            latest[node] = max(latest.get(node, 0), step.ended_at or step.started_at or 0)
    return latest
