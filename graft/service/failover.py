"""Resuming schedules and triggers after a restore or a forced failover."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Final

from graft.api.membership import FailoverProgress
from graft.engine.commands import ResumeFirings
from graft.engine.driver.host import Host
from graft.engine.failover import paused_names
from graft.formatting import counted
from graft.namespaces import namespace_of
from graft.service.queries.history import RunReader
from graft.service.queries.named_queues import paused_queue_names

MAX_COUNTED: Final = 5000  # inbox items, since a whole backlog may need a review
DECISIONS: Final = {"paused": "paused run", "doubt": "uncertain step"}  # by `InboxItem.kind`


async def resume_firings(host: Host) -> FailoverProgress:
    """Resume the paused schedules and triggers. Report what that can repeat, and what still needs an operator."""
    schedules, triggers = paused_names(host.engine.state)
    if schedules or triggers or host.engine.state.meta.paused_flows:
        await host.submitter.request(ResumeFirings(**host.stamp()))
    text = f"resumed schedules: {len(schedules)}, triggers: {len(triggers)}"
    if triggers:
        text += "; a webhook whose receipt was lost repeats its run's effects if it is redelivered"
    return FailoverProgress(True, "\n".join((text, *_remaining(host))))


def _remaining(host: Host) -> Iterator[str]:
    counts = defaultdict[str, Counter[str]](Counter)
    items = RunReader(host.view, host.values, host.paths).inbox(limit=MAX_COUNTED)
    prefix = "at least " if len(items) >= MAX_COUNTED else ""
    for item in items:
        if item.kind in DECISIONS:
            counts[namespace_of(item.run_id)][DECISIONS[item.kind]] += 1
    for namespace, by_noun in sorted(counts.items()):
        remaining = ", ".join(counted(count, noun) for noun, count in sorted(by_noun.items()))
        yield f"still waiting in {namespace}: {prefix}{remaining}; see `graft inbox --namespace {namespace}`"
    if queues := paused_queue_names(host.engine.state):
        yield f"queues that stay paused until `graft queue resume NAME`: {', '.join(queues)}; see `graft queue ls`"
