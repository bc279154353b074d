"""The history of a stored param, for the worker of an app whose flow lacks it.

The flow may predate the param, or have dropped it. The order of releases does not tell which, because a rollback ships
old code under a new id. So the worker compares its flow's params with those that the flow had *before* that param
(`graft.async_flows.replay.params`).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from graft.engine.driver.state.view import StateView
from graft.engine.records import Run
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
            return histories

    releases = [release for release in view.releases() if release.app == own.app]
    versions = []
    for release in sorted(releases, key=lambda release: release.registered_at):
        for flow in release.flows:
            graph = view.plan(flow.plan)
            if graph is not None and graph.plan.stored_name == run.name:
                defaults = {param.name: param.default for param in graph.plan.root.params}
                versions.append(_Version(release.registered_at, defaults))
                break
    if not versions:
        return histories

    for name in names:
        default = None
        last = max((index for index, version in enumerate(versions) if name in version.defaults), default=None)
        if last is not None:
            earlier = versions[:last]
            default = versions[last].defaults[name]
        elif len(releases) < MAX_RELEASES:
            # The release that has the param has yet to connect.
            earlier = versions
        else:
            # That release may also have been forgotten.
            earlier = [version for version in versions if version.registered_at <= run.started_wall]
        if name in histories:
            default = histories[name].default
        signatures = {tuple(sorted(version.defaults)) for version in earlier if name not in version.defaults}
        histories[name] = ParamHistory(default, sorted(signatures))
    return histories
