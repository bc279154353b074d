"""The versions nested in a `Deployment` record."""

from __future__ import annotations

from typing import Any

from attrs import field, frozen


@frozen
class DeployedVersion:
    """An immutable version of a flow. Versions with the same content are equal."""

    plan: str  # hash
    base: str  # see `Run.base`
    source: str  # the flow file as `bundle:SHA256/PATH`, or ""
    schedules: tuple[bytes, ...]  # encoded `DeclaredSchedule`s
    triggers: tuple[bytes, ...]  # encoded `DeclaredTrigger`s
    retention: tuple[int, int]  # as in `RegisterPlan`
    number: int = field(eq=False)
    replaced: int = field(eq=False)  # the version that was current when this one was deployed, or 0
    deployed_at: int = field(eq=False)  # Unix ms
    note: str = field(eq=False)  # user and reason


def version_from(decoded: Any) -> DeployedVersion:
    """Build a `DeployedVersion` from a decoded map."""
    return DeployedVersion(**decoded | {name: tuple(decoded[name]) for name in ("schedules", "triggers", "retention")})
