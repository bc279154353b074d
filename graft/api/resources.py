"""Response records for pools, concurrency keys, machine resources, quotas and cached results."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field, frozen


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
