"""Request and response records for deployments. Timestamps are Unix time in milliseconds."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from graft.api.triggers import TriggerView
from graft.errors import RunConflict
from graft.plan import Plan
from graft.plan.retention import KEEP_ALL, RunRetention
from graft.plan.schedules import DeclaredSchedule
from graft.plan.triggers import DeclaredTrigger

MAX_VERSION_NUMBER: Final = 2**31 - 1


@frozen
class Deploy:
    """A version of a flow to deploy. `graft.api.deployed_bundles.package_flow` builds one from a compiled flow.

    Attributes:
        plan: The compiled flow. Its name is the name of the deployment.
        base: The bundle, or the directory on the members, against which relative paths resolve.
        source: The flow file as `bundle:SHA256/PATH`, for display, or "".
    """

    plan: Plan
    base: str
    source: str = ""
    schedules: tuple[DeclaredSchedule, ...] = ()
    triggers: tuple[DeclaredTrigger, ...] = ()
    retention: RunRetention = KEEP_ALL


@frozen
class VersionView:
    """A deployed version.

    Attributes:
        number: Counts from 1 for each flow.
        replaced: The version that was current when this one was deployed, or 0. A rollback returns to it.
        note: Who deployed it and why, such as `by ann: fix the query`.
    """

    number: int
    replaced: int
    deployed_at: int
    note: str
    plan_hash: str


@frozen
class DeploymentSummary:
    """A deployed flow.

    Attributes:
        version: The number of the current version.
        activated_at: When that version was deployed or rolled back to. `note` has the user and the reason.
    """

    name: str
    doc: str
    version: int
    activated_at: int
    note: str
    schedule_count: int
    trigger_count: int


@frozen
class DeploymentView:
    """A deployed flow with the content of one version.

    Attributes:
        versions: The stored versions, newest first.
        number: The version that `content` belongs to.
        triggers: The status of the current version's triggers.
    """

    summary: DeploymentSummary
    versions: tuple[VersionView, ...]
    number: int
    content: Deploy
    triggers: tuple[TriggerView, ...] = ()

    @property
    def predecessor(self) -> int:
        """The version that `number` replaced, or 0 if it is not stored."""
        replaced = {version.number: version.replaced for version in self.versions}
        return replaced[self.number] if replaced[self.number] in replaced else 0

    def rollback_target(self) -> int:
        """Return `predecessor`, or raise RunConflict if there is none."""
        if not self.predecessor:
            name = self.summary.name
            message = f"version {self.number} of {name} has no stored predecessor to roll back to"
            raise RunConflict(message, hint=f"`graft flows show {name}` lists the versions")
        return self.predecessor
