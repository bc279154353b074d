"""Response records for queues, pools, concurrency keys, machine resources, quotas and cached results."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from attrs import field, frozen

QUEUES_SINCE: Final = 14
"""The cluster version whose members all report queues."""


@frozen
class QueueView:
    """The unfinished runs of a flow, and those that started or finished recently.

    Attributes:
        app: The app whose workers run the flow, or "".
        queued: The runs that have no running step, and lack a slot, a pool, a concurrency key or a worker.
        running: The runs that have a running step, unless they are paused.
        waiting: The other unfinished runs, such as those that sleep, are delayed or wait for a message.
        oldest_queued_at: When the longest wait among the queued runs began, as Unix time in milliseconds.
        period_ms: The period that the following counts cover, to the minute. It is 0 before cluster version 14.
        started: The runs that were started, or retried after they had finished.
        failed: The runs that failed or timed out.
        parked: The unfinished runs that their code cannot continue.
        unserved: The unfinished runs with a step that no worker or member can run.
    """

    flow: str
    app: str
    queued: int
    running: int
    waiting: int
    oldest_queued_at: int | None
    period_ms: int
    started: int
    succeeded: int
    failed: int
    cancelled: int
    parked: int = 0
    unserved: int = 0

    @property
    def unfinished(self) -> int:
        return self.queued + self.running + self.waiting

    @property
    def finished(self) -> int:
        return self.succeeded + self.failed + self.cancelled

    def age_ms(self, now: int) -> int:
        """Return how long the oldest queued run has waited at `now`, or 0 if none is queued."""
        return 0 if self.oldest_queued_at is None else max(0, now - self.oldest_queued_at)


@frozen
class ResourceView:
    """The usage of a pool, a concurrency key or a machine resource.

    Attributes:
        kind: `pool`, `key` or `machine`. Machine resources use the units of `graft.plan.quantities`.
        name: Prefixed with the owning flow or `cluster.`, or with the member for a machine resource (`a/cpu`).
        limit: The capacity, or None if there is only a rate limit.
        rate: The rate limit, such as `50/s`.
        holders: The first few holders, as `RUN` or `RUN/STEP`.
    """

    kind: str
    name: str
    limit: int | None
    used: int
    waiting: int
    rate: str = ""
    holders: tuple[str, ...] = ()


@frozen
class QuotaView:
    """The usage of a namespace, with its quotas. A quota of None means no limit."""

    namespace: str
    active_runs: int
    max_active_runs: int | None
    stored_bytes: int
    max_stored_bytes: int | None


@frozen
class CachedView:
    """A cached step result.

    Attributes:
        node: The node, as `FLOW/NODE`. `run_id` and `path` identify the step that produced the result.
        made_at: When it was stored, as Unix time in milliseconds. `until` is when it expires.
        size: Its size in bytes.
        parts: A digest of each part of the cache key.
    """

    node: str
    run_id: str
    path: str
    made_at: int
    until: int
    size: int
    parts: Mapping[str, str] = field(factory=dict, hash=False)
