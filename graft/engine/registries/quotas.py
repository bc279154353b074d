"""Namespace quotas. Runs are counted here, so that concurrent starts cannot overshoot; the leader measures storage."""

from __future__ import annotations

from graft.engine.commands import SetQuota
from graft.engine.records import Quota
from graft.engine.state import State
from graft.namespaces import namespace_of


def set_quota(s: State, command: SetQuota) -> None:
    quota = s.quotas.get(command.name)
    if not (command.max_active_runs or command.max_stored_bytes):
        if quota is not None:
            s.delete(quota)
        return
    if quota is None:
        s.add(quota := Quota(name=command.name))
    s.edit(quota)
    quota.max_active_runs, quota.max_stored_bytes = command.max_active_runs, command.max_stored_bytes
    quota.is_full = command.is_full


def active_runs(s: State, namespace: str) -> int:
    """Count a namespace's unfinished runs, including hooks."""
    return sum(flow.runs for flow in s.flows.values() if namespace_of(flow.name) == namespace)


def check_storage(s: State, namespace: str) -> str | None:
    """Return a rejection reason if a namespace may store nothing new."""
    quota = s.quotas.get(namespace)
    if quota is None or not quota.is_full:
        return None
    return f"the namespace {namespace} has reached its storage quota (see `graft quota`)"


def check_start(s: State, flow: str) -> str | None:
    """Return a rejection reason if a flow's namespace may not have another active run."""
    if not s.quotas or (quota := s.quotas.get(namespace_of(flow))) is None:
        return None
    if 0 < quota.max_active_runs <= active_runs(s, quota.name):
        return f"the namespace {quota.name} has reached its quota of active runs (see `graft quota`)"
    return check_storage(s, quota.name)
