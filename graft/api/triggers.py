"""The response records for triggers."""

from __future__ import annotations

from attrs import frozen


@frozen
class FiringView:
    """How a trigger handled an event.

    Attributes:
        at: When, as Unix time in milliseconds.
        event: A delivery id, a file's path, or the id of the upstream run.
        outcome: `started`, `ignored` or `failed`.
        run_id: The run that started, if any.
        reason: Why none started.
    """

    at: int
    event: str
    outcome: str
    run_id: str
    reason: str


@frozen
class TriggerView:
    """A trigger of a deployed flow.

    Attributes:
        name: Its name within the flow.
        kind: `webhook`, `file` or `flow`.
        description: The event that it waits for.
        url_path: For a webhook, the path on any member's web listener.
        problem: What currently keeps it from starting runs, if anything.
        pending: The number of finished upstream runs that it has yet to handle.
        firings: The latest events, newest first.
    """

    name: str
    kind: str
    description: str
    url_path: str
    problem: str
    pending: int
    firings: tuple[FiringView, ...]
