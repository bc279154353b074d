"""Detection of runs and steps that wait for themselves, through concurrency keys and calls to other runs.

It only explains a wait. The engine does not break the cycle, since the flow may do so with a timeout.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from typing import Final, NamedTuple

from graft.engine import steps
from graft.engine.records import END_TOPIC, Step
from graft.engine.scheduler import rate_grants
from graft.engine.scheduler.concurrency import record_of
from graft.engine.scheduler.concurrency_keys import Owner, run_owner
from graft.engine.state import State

MAX_VISITED: Final = 10_000
"""The most runs and steps that a thorough search visits."""
MAX_VISITED_IN_LIST: Final = 50
"""The same for each entry of a list, which may have thousands."""


class Deadlock(NamedTuple):
    """A cycle of waits. `key` is the first concurrency key in it, or empty if the runs only await each other."""

    key: str


def find_deadlock(s: State, waiter: Owner, max_visited: int) -> Deadlock | None:
    """Return the cycle through a waiting run or step, if there is one.

    The search goes backwards, collecting whatever cannot finish before the waiter does.
    """
    blocked = {waiter}
    pending = [(waiter, "")]
    for owner, later_key in pending:
        for dependent, key in _dependents(s, owner, blocked, max_visited):
            if dependent == waiter:
                return Deadlock(key or later_key)
            if len(blocked) >= max_visited:
                return None
            if dependent not in blocked:
                blocked.add(dependent)
                pending.append((dependent, key or later_key))
    return None


def _dependents(s: State, owner: Owner, blocked: Set[Owner], limit: int) -> Iterator[tuple[Owner, str]]:
    """Yield the runs and steps that wait for a blocked one, each with the key that it waits for, if any."""
    record = record_of(s, owner)
    if isinstance(record, Step):
        parent = s.parent_of(s.scope_of(record))
        yield run_owner(record.run) if parent is None else steps.key_of(parent), ""
    else:
        for topic, calls in s.peer_calls.get(record.no, {}).items():
            # A run that has started may reply or publish while another of its branches is blocked.
            if topic == END_TOPIC or record.status == "queued":
                yield from ((call, "") for call in calls if s.steps[call].awaits_peer)
    for key in record.keys:
        holders = s.keys.holders.get(key, {})
        if rate_grants.sole_obstacle(s, key) is not None:
            continue
        if owner in holders and holders.keys() <= blocked and len(holders) == s.keys.held(key):
            yield from ((waiter, key) for _, waiter in s.keys.queue.waiting(key, limit))
