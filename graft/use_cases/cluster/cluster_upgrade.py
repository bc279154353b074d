"""Preview of the last step of a rolling upgrade: raising the cluster version."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import frozen

from graft.api.membership import MemberView
from graft.errors import RunConflict
from graft.transport.compatibility import FLOOR_VERSION


@frozen
class ClusterUpgrade:
    """An upgrade from `current` to `target`, the newest version that any member supports.

    `held_back` maps each member that blocks the upgrade to the reason.
    """

    current: int
    target: int
    member_versions: dict[str, int]
    held_back: dict[str, str]

    @property
    def is_needed(self) -> bool:
        return self.target > self.current


def plan_cluster_upgrade(current: int, members: Sequence[MemberView]) -> ClusterUpgrade:
    """Plan the upgrade from the versions that `members` reported when they last started."""
    target = max((member.version for member in members), default=current)
    if current < FLOOR_VERSION <= target:
        # An upgraded member waits for this version, and counts as down until then.
        target = FLOOR_VERSION
    held_back = {}
    for member in members:
        if member.version < target:
            held_back[member.id] = (
                f"supports only version {member.version}" if member.version else "has not reported its version yet"
            )
        elif not member.live and target != FLOOR_VERSION:
            held_back[member.id] = "is down and might restart with an older release"
    return ClusterUpgrade(current, max(target, current), {member.id: member.version for member in members}, held_back)


def check_held_back(upgrade: ClusterUpgrade) -> None:
    """Raise RunConflict if any member blocks the upgrade."""
    if upgrade.is_needed and upgrade.held_back:
        detail = "; ".join(f"{member} {reason}" for member, reason in upgrade.held_back.items())
        names = ", ".join(upgrade.held_back)
        raise RunConflict(
            f"cannot raise the cluster version from {upgrade.current} to {upgrade.target}: {detail}",
            hint=f"upgrade or start {names} first; remove a permanently lost member with `graft member rm NAME`",
        )


def describe_cluster_upgrade(upgrade: ClusterUpgrade) -> list[str]:
    if not upgrade.is_needed:
        return [f"the cluster version is {upgrade.current}, the newest that its members support: nothing to do"]
    return [
        f"raising the cluster version from {upgrade.current} to {upgrade.target}, which all members support "
        f"({', '.join(upgrade.member_versions)})",
        f"this cannot be undone: releases that support only version {upgrade.current} can no longer join the cluster "
        "or read its data",
    ]


def upgrade_record(upgrade: ClusterUpgrade, *, done: bool) -> dict[str, Any]:
    return {
        "from": upgrade.current,
        "to": upgrade.target,
        "members": upgrade.member_versions,
        "held_back": upgrade.held_back if upgrade.is_needed else {},
        "done": done,
    }
