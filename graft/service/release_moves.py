"""The checks before a retry or an upgrade moves an app's run to the current release.

A move keeps the run's plan (`graft.engine.operations.releases`), so the comparison of plans in `graft.service.upgrades`
does not apply. The engine also makes such moves by itself, so a move needs no more than the role of a retry, unless the
run has met a restricted approval.
"""

from __future__ import annotations

from typing import Final

from graft.engine.commands import UpgradeRun
from graft.engine.driver.host import Host
from graft.engine.records import Run
from graft.namespaces import namespace_of
from graft.plan.apps import app_base, release_of, split_app_base
from graft.service.upgrades import called_plans, check_async_approvals, check_replay, has_restricted_approval

MATCHES_HISTORY: Final = ", which matches its history"
"""The end of the preview of a move whose replay has succeeded."""


def current_base(host: Host, run: Run) -> str:
    """Return the base that a run has after a retry: that of the current release if it is an app's, or else its own."""
    own = split_app_base(run.base)
    stored = release_of(run.name, run.base)
    if own is None or stored is None or (app := host.engine.state.apps.get(stored.app)) is None:
        return run.base
    return app_base(own.app, app.current)


def check_move_approvals(host: Host, run: Run, caller: str, roles: frozenset[str] | None) -> None:
    """Raise Denied if a run that has met a restricted approval would change its release, and the caller may not."""
    if current_base(host, run) == run.base:
        return
    called = list(called_plans(host.values, host.view.scopes_of(run.no)))
    if any(map(has_restricted_approval, called)):
        check_async_approvals(called, caller, roles)


async def check_move_replay(host: Host, run: Run, from_step: tuple[int, int] | None) -> str:
    """Replay a run on a worker of the current release, if this member has one. Raises RunConflict if it cannot replay.

    Returns a description of the move and of the check, for a preview.
    """
    base = current_base(host, run)
    own = split_app_base(run.base)
    current = split_app_base(base)
    assert own is not None
    assert current is not None
    move = f"run {run.id} moves from release {own.release} to {current.release} of the app {current.app}"
    wanted = (namespace_of(run.id), *current)
    workers = (worker for worker in host.attached_workers() if not worker.is_leaving)
    if not any((worker.namespace, worker.app, worker.release) == wanted for worker in workers):
        return f"{move}; it was not replayed, because no worker of that release is connected to {host.member}"

    params = host.view.params(run.no, 0) or b"{}"
    command = UpgradeRun(run.no, run.plan, run.generation, params, (), (), base, "", from_step=from_step)
    await check_replay(host, run, host.values.plan(run.no).plan, command)
    return move + MATCHES_HISTORY
