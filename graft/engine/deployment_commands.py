"""The commands that change deployments.

Each names the `Deployment.revision` that its proposer saw, so a delayed duplicate cannot undo a later change.
"""

from __future__ import annotations

from graft.engine.command_base import Command


class DeployFlow(Command):
    """Add a version of a flow and activate it. The result is its number. See `DeployedVersion` for the fields."""

    tag = 32
    plan: str
    revision: int = 0
    base: str = ""
    source: str = ""
    schedules: tuple[bytes, ...] = ()
    triggers: tuple[bytes, ...] = ()
    retention: tuple[int, int] = (0, 0)
    why: str = ""


class ActivateVersion(Command):
    """Make a stored version of a flow the current one."""

    tag = 33
    flow: str
    revision: int
    number: int
    why: str = ""  # user and note


class RemoveDeployment(Command):
    """Remove a flow's versions, schedules and triggers. Its runs continue."""

    tag = 34
    flow: str
    revision: int
