"""Removal of finished runs and unused plans, and retention settings.

One command deletes a run's record and id, and leaves a marker in the `live` table. Later commands sweep its other rows
in bounded batches. The driver loads those rows first, so that they can be subtracted from the state hash.
"""

from __future__ import annotations

from collections.abc import Sequence

from graft.engine import notices
from graft.engine.commands import DropPlans, RemoveRuns, SweepRun
from graft.engine.effects import RunRemoved
from graft.engine.records import ALIASED, ANOMALY, ANSWER, QUESTION, REMOVED, FlowRetention, Run, id_key, run_key
from graft.engine.registries import aliases, carried_files, trigger_slots
from graft.engine.registries.triggers import pinned_runs
from graft.engine.scheduler import pools
from graft.engine.state import State
from graft.plan import Plan
from graft.plan.flow_paths import retained_flow, retention_key
from graft.statuses import FINAL


def may_remove_early(s: State, run: Run) -> bool:
    """Return whether a run is a task's success that has neither a chosen id nor a policy of its flow."""
    return run.has_generated_id and run.status == "succeeded" and run.name not in s.retentions


def remove(s: State, command: RemoveRuns) -> list[int]:
    """Remove runs and return their numbers. Skip those that a hook, a trigger or another run still needs."""
    removed: list[int] = []
    pinned = pinned_runs(s)
    for no, generation in command.runs:
        run = s.runs.get(no)
        if run is None or run.status not in FINAL:
            continue
        is_needed = s.has_live_hooks(no) or no in pinned or s.is_awaited(no) or bool(run.passing)
        is_spared = command.is_early and not may_remove_early(s, run)
        if run.generation == generation and not (is_needed or is_spared):
            if command.is_early:
                s.edit(s.meta)
                s.meta.early_cutoff = max(s.meta.early_cutoff, run.ended_wall)
            _remove(s, run)
            removed.append(no)
        else:
            s.edit(run)  # mark it dirty, so that the next drain evicts it again
    return removed


def _remove(s: State, run: Run) -> None:
    assert not s.keys_of_run.get(run.no), f"the finished {run} has records in memory"
    key = id_key(run.id)
    s.write("keys", key, None)
    s.write("live", run_key(run.no), REMOVED)
    aliases.release(s, run)
    carried_files.unlist(s, run)
    trigger_slots.run_removed(s, run)
    notices.dismiss(s, run, s.index)
    s.delete(run)
    s.evict_run(run.no)
    s.effects.append(RunRemoved(run.no, run.id, (run.plan, *run.previous_plans)))
    s.known_ids[key] = 0
    s.removed.add(run.no)


def sweep(s: State, command: SweepRun, rows: Sequence[tuple[str, bytes, bytes]]) -> bool:
    """Delete rows of a removed run, and return whether they were the last."""
    assert len(rows) <= command.limit, "too many rows were loaded"
    for table, key, value in rows:
        s.delete_row(table, key, value)
        if table == "values" and key[-1] in (ANSWER, QUESTION, ANOMALY):
            s.write("keys", key, None)
        elif table == "values" and key[-1] == ALIASED:
            s.write("keys", value, None)
            s.known_ids[value] = 0
    if len(rows) >= command.limit:
        return False
    s.write("live", run_key(command.run), None)
    s.removed.discard(command.run)
    return True


def pinned_plans(s: State) -> set[str]:
    """Return the hashes of the plans that schedules, deployed versions, releases of apps and late hooks need."""
    deployed = {version.plan for deployment in s.deployments.values() for version in deployment.versions}
    released = {flow.plan for release in s.releases.values() for flow in release.flows}
    reported = {report.plan for report in s.late_reports.values() if report.count}
    return deployed | released | reported | {schedule.plan for schedule in s.schedules.values()}


def drop_plans(s: State, command: DropPlans) -> str | None:
    if command.next_run != s.meta.next_run:
        return "a run was started since"
    pinned = pinned_plans(s)
    for hash in command.plans:
        if hash in pinned:
            continue
        s.write("plans", bytes.fromhex(hash), None)
        s.plans.pop(hash, None)
    pools.drop(s, command.unused_pools)
    for flow in command.unused_flows:
        if retained_flow(flow) not in s.deployments:
            _store_retention(s, flow, (0, 0))
    return None


def set_retention(s: State, plan: Plan, retention: tuple[int, int]) -> None:
    """Set a flow's retention policy. `(0, 0)` clears it. It also replaces one that was recorded without a path."""
    key = retention_key(plan)
    if key != plan.stored_name:
        _store_retention(s, plan.stored_name, (0, 0))
    _store_retention(s, key, retention)


def _store_retention(s: State, flow: str, retention: tuple[int, int]) -> None:
    record = s.retentions.get(flow)
    if retention == (0, 0):
        if record is not None:
            s.delete(record)
        return
    if record is None:
        record = FlowRetention(name=flow)
        s.add(record)
    s.edit(record)
    record.keep, record.age_ms = retention
