"""The commands that record which namespaces own a blob. See `graft.engine_driver.blob_owners`."""

from __future__ import annotations

from graft.engine.command_base import Command


class ClaimBlobs(Command):
    """Write or renew timestamped rows of the `keys` table."""

    tag = 64
    claims: tuple[bytes, ...]


class ReleaseClaims(Command):
    """Delete claims, except those that were renewed since the wall time `before`."""

    tag = 65
    claims: tuple[bytes, ...]
    before: int
