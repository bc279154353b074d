"""The history of a stored param, for the worker of an app whose flow lacks it.

The flow may predate the param, or have dropped it. The order of releases does not tell which, because a rollback ships
old code under a new id. So the worker compares its flow's params with those that the flow had *before* that param
(`graft.async_flows.replay.params`).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from graft.engine.driver.state.view import StateView
from graft.engine.records import Release, Run
from graft.engine.registries.apps import MAX_RELEASES
from graft.plan import Block
from graft.plan.apps import release_key, release_of
from graft.plan.calls import ParamHistory


class _Version(NamedTuple):
    """The flow of a run in one release."""

    registered_at: int
    # The JSON of each param's default, by name.
    defaults: dict[str, str | None]


def declared_params(block: Block) -> dict[str, ParamHistory]:
    """Describe the params of a flow whose other versions are unknown."""
    return {param.name: ParamHistory(param.default) for param in block.params}


def param_histories(
    view: StateView, run: Run, block: Block, restarted: Collection[str], *, is_trial: bool
) -> dict[str, ParamHistory]:
    """Describe the params of an app's run: those of its root `block`, and those that a restart has passed."""
    histories = declared_params(block)
    names = [*histories, *(name for name in restarted if name not in histories)]
    own = release_of(run.name, run.base)
    if own is None or not names:
        return histories
    if not is_trial and len(names) == len(histories):
        release = view.release(release_key(own.app, own.release))
        if release is not None and any(flow.plan == run.plan for flow in release.flows):
            # The worker has the run's own plan, as it nearly always does.
            return {param.name: ParamHistory(param.default, is_current=True) for param in block.params}

    releases = [release for release in view.releases() if release.app == own.app]
    versions = _versions(view, run, releases)
    if not versions:
        return histories

    for name in names:
        earlier, default = _find_param(name, versions, run, may_have_forgotten=len(releases) >= MAX_RELEASES)
        if name in histories:
            default = histories[name].default
        signatures = {tuple(sorted(version.defaults)) for version in earlier if name not in version.defaults}
        histories[name] = ParamHistory(default, sorted(signatures))
    return histories


def _versions(view: StateView, run: Run, releases: list[Release]) -> list[_Version]:
    """Return the flow of a run in each release that has it, oldest first."""
    versions = []
    for release in sorted(releases, key=lambda release: release.registered_at):
        for flow in release.flows:
            graph = view.plan(flow.plan)
            if graph is not None and graph.plan.stored_name == run.name:
                defaults = {param.name: param.default for param in graph.plan.root.params}
                versions.append(_Version(release.registered_at, defaults))
                break
    return versions


def _find_param(
    name: str, versions: list[_Version], run: Run, *, may_have_forgotten: bool
) -> tuple[list[_Version], str | None]:
    """Return the versions before the last one that has a param, and its default in that one."""
    last = max((index for index, version in enumerate(versions) if name in version.defaults), default=None)
    if last is not None:
        return versions[:last], versions[last].defaults[name]
    if not may_have_forgotten:
        # The release that has the param has yet to connect.
        return versions, None
    # That release may also have been forgotten.
    return [version for version in versions if version.registered_at <= run.started_wall], None
