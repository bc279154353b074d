"""The command that tells the scheduler which members are standbys. See `graft.cluster.failover`."""

from __future__ import annotations

from graft.engine.command_base import Command


class SetStandbys(Command):
    """Replace the set of standby members, which are assigned no steps. Running attempts continue."""

    tag = 70
    standbys: tuple[str, ...]
