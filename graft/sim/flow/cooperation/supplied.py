"""The runs and deployed flows that the user supplies for a simulation."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator

import msgspec

from graft.api.validation import check_matched_params, parse_params, validate_run_id
from graft.engine.commands import Command, DeployFlow, RegisterPlan, StartRun
from graft.engine.driver.state.evaluation import redact_key, with_rate
from graft.errors import InvalidParams, UsageError
from graft.expressions import evaluate
from graft.plan import Plan, encode, plan_hash
from graft.plan.deployment import encode_trigger
from graft.plan.sim_settings import OtherFlow, OtherRunSpec, Simulation


def run_key(plan: Plan, id: str, params: dict[str, object]) -> str:
    """Return the concurrency key of a run, or an empty string."""
    bound = plan.root.concurrency
    if bound is None:
        return ""
    run = {"id": id, "name": plan.name, "started_at": "2027-01-15T08:00:00.000+00:00"}
    lookup = {"params": params, "run": run}.__getitem__
    key = "" if bound.key is None else redact_key(evaluate(bound.key, lookup), frozenset())
    return with_rate(key, bound, lambda tree: evaluate(tree, lookup))


def simulated_base(simulation: Simulation, flow: OtherFlow) -> str:
    """Return the directory of a flow's runs. `/` stands for that of the main flow."""
    return os.path.join("/", os.path.relpath(flow.simulation.base, simulation.base)).removesuffix(".")


def has_joins(simulation: Simulation) -> bool:
    deployed = (flow for reference, flow in simulation.flows.items() if reference in (simulation.deployed or ()))
    return any(trigger.kind == "join" for flow in deployed for trigger in flow.triggers)


def setup_commands(simulation: Simulation, adapt: Callable[[OtherFlow], Plan]) -> Iterator[Command]:
    """Yield the commands that precede the main runs. Raises UsageError."""
    plans = {reference: adapt(flow) for reference, flow in simulation.flows.items()}
    bases = {reference: simulated_base(simulation, flow) for reference, flow in simulation.flows.items()}
    for plan in plans.values():
        yield RegisterPlan(encode(plan))
    for reference in simulation.deployed or ():
        joins = [trigger for trigger in simulation.flows[reference].triggers if trigger.kind == "join"]
        for flow in simulation.flows.values():
            check_matched_params(joins, flow.plan)
        yield DeployFlow(plan_hash(plans[reference]), base=bases[reference], triggers=tuple(map(encode_trigger, joins)))

    names = set[tuple[str, str]]()
    for number, run in enumerate(simulation.others or (), 1):
        if (run.id, run.alias) in names:
            raise UsageError(f"two of the other runs are named {run.id or run.alias}")
        names.add((run.id, run.alias))
        yield _start_command(run, number, plans[run.flow], bases[run.flow])


def _start_command(run: OtherRunSpec, number: int, plan: Plan, base: str) -> StartRun:
    if bool(run.id) == bool(run.alias):
        raise UsageError(f"the other run of `{plan.name}` needs either an `id` or an `alias`")
    name = validate_run_id(run.id or run.alias)
    try:
        params = parse_params(plan, msgspec.json.encode(run.params))
    except InvalidParams as error:
        raise UsageError(f"the other run {name}: {error.message}", hint="set its `params`") from None
    id = run.id or f"{name}-other-{number}"
    key = run_key(plan, id, params)
    return StartRun(id, plan_hash(plan), msgspec.json.encode(params), base, key=key, alias=run.alias)
