"""The deployed version that a run uses.

A run does not record a version number, because a start by name is an ordinary `Start`. Its version is the stored one
with the same plan and files. That also holds after an upgrade, and for the runs of earlier releases.
"""

from __future__ import annotations

from contextlib import suppress

from attrs import frozen

from graft.api.deployments import Deploy
from graft.api.protocol import RunReader
from graft.api.runs import RunView
from graft.errors import PlanError, UnknownFlow, UsageError
from graft.ids import HOOK_MARK
from graft.plan.apps import split_app_base
from graft.plan.migration import align_plan
from graft.plan.targets import with_same_targets
from graft.usercode.environments.flow_base import is_same_base


@frozen
class RunVersions:
    """The version that a run uses, and the current one of its flow. None means that there is no such stored version."""

    own: int | None = None
    current: int | None = None
    # For an app's run, the current release if that is not its own. Every retry moves the run there.
    new_release: str = ""

    @property
    def can_upgrade(self) -> bool:
        """True if a plain retry ignores the current version."""
        return self.current not in (None, self.own) and not self.new_release

    def describe(self, flow: str) -> str:
        """Report that a plain retry ignores the current version."""
        own = f"version {self.own}" if self.own else "the code that the run already has"
        return f"version {self.current} of {flow} is current, but this retry uses {own}"


def uses_version(run: RunView, version: Deploy) -> bool:
    """Return whether an upgrade to `version` would leave the run's plan and files as they are."""
    if split_app_base(run.flow_base) is not None:  # It keeps its plan in any case.
        return version.base == run.flow_base
    with suppress(PlanError, UsageError):
        plan = with_same_targets(run.plan, version.plan)
        return is_same_base(version.base, run.flow_base) and align_plan(run.plan, plan) == run.plan
    return False


async def read_versions(reader: RunReader, run: RunView) -> RunVersions:
    """Find a run's version. Of several with the same content, that is the current one or else the newest."""
    if HOOK_MARK in run.run_id:  # a hook belongs to the run that triggered it
        return RunVersions()
    try:
        current = await reader.deployment(run.name)
    except UnknownFlow:
        return RunVersions()
    own_release = split_app_base(run.flow_base)
    release = split_app_base(current.content.base)
    if (own_release and own_release.app) != (release and release.app):  # No upgrade leads into or out of an app.
        return RunVersions()
    new_release = release.release if release is not None and release != own_release else ""
    for version in sorted(current.versions, key=lambda version: version.number != current.number):
        if not is_same_base(version.base, run.flow_base):
            continue
        with suppress(UnknownFlow):  # removed in the meantime
            if version.plan_hash == run.plan_hash or uses_version(
                run, (await reader.deployment(run.name, version.number)).content
            ):
                return RunVersions(version.number, current.number, new_release)
    return RunVersions(None, current.number, new_release)
