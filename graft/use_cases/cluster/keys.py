"""Key operations across a cluster. Each member has its own data keys, so each is called directly.

Members cannot relay these calls, since a member's certificate does not have an operator's role.
"""

from __future__ import annotations

from pathlib import Path

from graft.api.membership import KeyStatus, MemberView
from graft.client import Client
from graft.errors import GraftError, UsageError
from graft.service.maintenance.key_rotation import key_status, rotate_offline
from graft.use_cases.cluster.member_connections import open_member
from graft.use_cases.connections.location import Location

KeyReport = dict[str, KeyStatus | GraftError]
"""The outcome for each member."""


def directory_keys(data: Path, *, rotate: bool) -> KeyReport:
    """Return the key status of a data directory. To `rotate`, it must not be in use."""
    return {str(data): rotate_offline(data) if rotate else key_status(data, str(data))}


async def cluster_keys(location: Location, client: Client, *, rotate: bool) -> KeyReport:
    """Return every member's key status, optionally after a rotation. A failure does not affect the other members."""
    connected, report = (await client.status()).member, KeyReport()
    for member in await client.members(stale=True):
        try:
            if member.id == connected:
                report[member.id] = await _call(client, member, rotate)
            else:
                async with open_member(location, member) as direct:
                    report[member.id] = await _call(direct, member, rotate)
        except GraftError as error:
            report[member.id] = error
    return report


async def _call(client: Client, member: MemberView, rotate: bool) -> KeyStatus:
    status = await (client.rotate_keys() if rotate else client.key_status())
    if status.member != member.id:
        raise UsageError(f"{status.member} responded in its place", hint="try again")
    return status
