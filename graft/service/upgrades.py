"""Planning of a run's migration to a new version of its flow."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from graft.api.validation import validate_values
from graft.engine.commands import UpgradeRun
from graft.engine.records import Run
from graft.engine_driver.state.secret_params import decrypt
from graft.engine_driver.state.values import Values
from graft.environments.flow_base import is_same_base
from graft.errors import InvalidParams, RunConflict, UsageError
from graft.plan import Plan, plan_hash
from graft.plan.migration import align_plan, compare_plans, nodes_to_rerun, short_hash
from graft.plan.spilled import is_spilled, with_json_forms


def plan_upgrade(
    values: Values, run: Run, flow: Plan, base: str, keep: Sequence[str], attribution: str, stale: Any = None
) -> tuple[Plan, UpgradeRun]:
    """Return the run's new plan and the command, not yet timestamped, that migrates it.

    Raises:
        InvalidParams: If the run's params do not match the new flow.
        UsageError: If `keep` names an unknown node.
        RunConflict: If the upgrade would have no effect.
    """
    old = values.plan(run.no).plan
    plan = align_plan(old, flow)
    if stale is not None and not (isinstance(stale, list) and all(isinstance(path, str) for path in stale)):
        raise UsageError("the data of an upgrade must be a list of node paths")
    changes = compare_plans(old, plan, keep, stale or ())
    if unknown := set(keep) - {change.path for change in changes if change.fate != "gone"}:
        hint = "--keep takes the path of a node that both flows have, such as build or ship/label"
        raise UsageError(f"the new flow has no node {min(unknown)[:80]}", hint=hint)
    rerun, inside = nodes_to_rerun(changes)
    hint = f"use `graft retry {run.id}` to run steps again"
    if plan == old and (not base or is_same_base(base, run.base)) and not rerun:
        raise RunConflict(f"run {run.id} already uses this plan", hint=hint)
    if run.status == "succeeded" and not (rerun or inside):
        raise RunConflict(f"run {run.id} succeeded, and nothing has changed that would run again", hint=hint)
    description = f"upgraded {attribution}, from plan {short_hash(old)} to {short_hash(plan)}"
    params = msgspec.json.encode(_migrate_params(values, run, old, flow))
    return plan, UpgradeRun(run.no, plan_hash(plan), run.generation, params, rerun, inside, base, description)


def _migrate_params(values: Values, run: Run, old: Plan, new: Plan) -> dict[str, Any]:
    """Adapt the run's params to the new flow: drop removed ones, and apply the defaults of new ones."""
    current = decrypt(values.sealer, run.id, old.root.params, values.params(run.no, 0))
    names = {param.name for param in new.root.params}
    heading = f"the params of run {run.id} do not match the new flow:"
    retained = {name: value for name, value in current.items() if name in names}
    declared = {param.name: param for param in old.root.params}
    forms = with_json_forms(retained)
    for param in new.root.params:
        if is_spilled(forms.get(param.name)) and param != declared[param.name]:
            raise InvalidParams(f"{heading} `{param.name}` has a large value, so its declaration cannot change")
    migrated = validate_values(new.root.params, forms, heading, "param")
    for param in new.root.params:  # an instance keeps its type
        if is_spilled(retained.get(param.name)) and not param.secret and migrated[param.name] == forms[param.name]:
            migrated[param.name] = retained[param.name]
    return values.encrypt_params(run.id, new.root, migrated)
