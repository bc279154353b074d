"""Routes for the named queues of apps."""

from __future__ import annotations

from attrs import frozen

from graft.api.protocol import RunReader, Service
from graft.api.resources import NamedQueueView
from graft.web.records import Cursor, Limit, ReasonRequest, paginate
from graft.web.routing import Route


@frozen
class NamedQueueList:
    """A page of named queues, sorted by app and name."""

    items: list[NamedQueueView]
    next_cursor: str | None


@frozen
class PauseQueueRequest:
    """A request to pause a queue. With `force`, the queue need not be known yet."""

    reason: str = ""
    force: bool = False


async def list_named_queues(reader: RunReader, limit: Limit = 1000, cursor: Cursor = "") -> NamedQueueList:
    """List the named queues of all apps, with their lengths, ages, workers and pauses."""
    return NamedQueueList(*paginate(await reader.named_queues(), lambda queue: (queue.app, queue.name), limit, cursor))


async def pause_queue(service: Service, app: str, queue: str, body: PauseQueueRequest) -> None:
    """Stop starting the steps of a queue. Running steps finish, and starts are still accepted."""
    await service.pause_queue(queue, body.reason, app=app, force=body.force)


async def resume_queue(service: Service, app: str, queue: str, body: ReasonRequest) -> None:
    """Resume a paused queue."""
    await service.resume_queue(queue, body.reason, app=app)


ROUTES = (
    Route("GET", "/named-queues", list_named_queues, "Workflows/NamedQueues"),
    Route("POST", "/apps/{app}/queues/{queue}/pause", pause_queue, "Workflows/PauseQueue"),
    Route("POST", "/apps/{app}/queues/{queue}/resume", resume_queue, "Workflows/ResumeQueue"),
)
