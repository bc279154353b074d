"""The request to finalize an upgrade, since a cluster keeps the previous release's faults until then."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from graft.api.runs import UPGRADE_KIND, InboxItem

if TYPE_CHECKING:
    from graft.engine.driver.host import Host

UNFINALIZED: Final = (
    "every member is upgraded, but the cluster keeps the faults of the previous release until the upgrade is finalized"
)


def awaits_finalization(host: Host) -> bool:
    """Return whether every member supports a newer cluster version than the one in force."""
    records = host.engine.state.members
    return all(
        member.id in records and records[member.id].version > host.driver.version
        for member in host.driver.configuration.members
    )


def finalization_item(since: int) -> InboxItem:
    return InboxItem("", "", "cluster", UPGRADE_KIND, UNFINALIZED, since)
