"""The retry of a run together with its failed children.

A child may send messages to its parent, which in turn awaits it, so neither can be retried alone. Reopening both at
once would be wrong too: the parent may first have to repeat a step that it has undone, such as the payment that
precedes a shipment.

So the service checks the retry of each child (`graft.service.reopening`), and records a *grant* before it retries the
parent. When the parent awaits the child again, the leader finds the grant, and has the call reopen the child instead of
failing (`graft.engine.driver.peer_calls`). A grant names the generations of both runs, so it is used at most once.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from graft.engine.commands import GrantRetries
from graft.engine.records import RETRY_GRANT, Run, slot_key
from graft.engine.state import State
from graft.plan import Plan


class Grant(NamedTuple):
    """A user's permission for one generation of a parent to retry one generation of its child."""

    parent_generation: int
    child_generation: int
    note: str


def grant_key(parent: int, child: int) -> bytes:
    """Return the key of a grant in the `values` table."""
    return slot_key(parent, child, RETRY_GRANT)


def grant(s: State, command: GrantRetries) -> str | None:
    """Record the grants of a run, or return the reason for rejecting them."""
    run = s.runs.get(command.run)
    if run is None:
        return "it was removed in the meantime"
    s.edit(run)  # If the run was loaded for this command, the next drain evicts it again.
    if run.generation != command.generation:
        return "it was retried in the meantime"
    for child, generation in command.children:
        row = msgspec.msgpack.encode(Grant(run.generation + 1, generation, command.note))
        s.write("values", grant_key(run.no, child), row)
    return None


def needs_key(s: State, child: Run, plan: Plan) -> bool:
    """Return whether the retry of a child must wait for a concurrency key, which a sibling may hold."""
    if child.coalesce_key and s.keys.held(child.coalesce_key):
        return True
    policy = plan.root.concurrency
    return policy is not None and s.keys.held(child.concurrency_key) >= policy.limit
