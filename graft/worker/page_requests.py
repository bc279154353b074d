"""The outcome with which the function of an async flow requests another page of its journal."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from graft.plan.calls import decode_activation
from graft.worker.assignment import Outcome


def requested_page(outcome: Outcome) -> int | None:
    """Return the index from which an activation needs its journal, or None if it has something to record.

    For such a request, `graft.engine.driver.attempts.Attempts.settled` queues the same attempt again with that index.
    """
    # The field is encoded near the start and only if it is true, so most activations need not be decoded here.
    if outcome.adds is None or b'"needs_page"' not in outcome.adds[:64]:
        return None
    try:
        return decode_activation(outcome.adds).consumed
    except ValueError:
        # `Activations.validate` reports the malformed activation.
        return None


async def follow_pages(activate: Callable[[int], Awaitable[Outcome]]) -> Outcome:
    """Run a trial with each page that it requests, and return its last outcome. `activate` takes the page's start."""
    start: int | None = 0
    while start is not None:
        outcome = await activate(start)
        start = requested_page(outcome)
    return outcome
