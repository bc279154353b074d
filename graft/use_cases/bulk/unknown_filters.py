"""The search for a misspelled flow, queue or error type among filters that have selected nothing.

Candidates come from the deployments, the listed queues, and one page each of the newest runs and the newest failures.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from graft.api.protocol import RunReader
from graft.api.run_query import RunQuery, comparison
from graft.api.runs import RunSummary
from graft.statuses import BAD
from graft.utilities.suggestions import closest

SAMPLE_SIZE: Final = 200


async def describe_unknown_filters(
    reader: RunReader, flow: str, queues: Sequence[str], error_types: Sequence[str]
) -> list[str]:
    """Return a message for each value that is not known to exist, with the closest one that is."""
    messages = []
    if flow and not await reader.list(1, name=flow, hooks=True):
        # A deployed flow that has not run yet is not misspelled.
        flows = {deployment.name for deployment in await reader.deployments()}
        flows.update(run.name for run in await reader.list(SAMPLE_SIZE))
        flows.update(run.name for run in await _recent_failures(reader))
        if flow not in flows:
            messages.append(_suggest(f"no run has the flow `{flow}`", closest(flow, sorted(flows))))
    if queues:
        listed = sorted({queue.name for queue in await reader.named_queues()})
        for queue in queues:
            if queue not in listed:
                messages.append(_suggest(f"no app has the queue `{queue}`", closest(queue, listed)))
    if error_types:
        seen = sorted({run.error_type for run in await _recent_failures(reader)})
        for error_type in error_types:
            if error_type not in seen:
                problem = f"no recent failure has the error type `{error_type}`"
                messages.append(_suggest(problem, _closest_error_types(error_type, seen)))
    return messages


async def _recent_failures(reader: RunReader) -> list[RunSummary]:
    query = RunQuery(hooks=True, where=comparison("status", "in", sorted(BAD)))
    return (await reader.find_page(query, SAMPLE_SIZE)).runs


def _closest_error_types(error_type: str, known: Sequence[str]) -> list[str]:
    """Compare the last parts of the names, since a shared `python.` would make any two look alike."""
    name = error_type.rpartition(".")[2]
    by_name = {other.rpartition(".")[2]: other for other in known if other}
    if name in by_name:
        return [by_name[name]]
    if name.isdigit():
        # Another exit code is another error, not another spelling.
        return []
    return [by_name[match] for match in closest(name, by_name)]


def _suggest(problem: str, matches: Sequence[str]) -> str:
    return f"{problem}; did you mean `{matches[0]}`?" if matches else problem
