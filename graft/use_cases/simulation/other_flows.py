"""Compiling the flows of the runs and deployments that a simulation is given."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from attrs import Factory, evolve, field, frozen

from graft.errors import GraftError, InvalidFlow, UsageError
from graft.plan.sim_settings import OtherFlow, Simulation
from graft.programs.dag_builder import python_target
from graft.sim.full.protection import scratch_root
from graft.sim.services.decoys import decoys
from graft.sim.services.servers import provided_services
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.simulation.isolation import services_to_hide
from graft_dsl import Compiled
from graft_dsl.python.steps import FlowFunction


@frozen
class OtherRun:
    """A run that exists before the one that `play` starts, for that one to address.

    Attributes:
        flow: Its flow.
        params: Its params.
        id: Its id.
        alias: Its alias, instead of an id.
    """

    flow: str | Path | FlowFunction
    params: Mapping[str, Any] = Factory(dict)
    id: str = field(default="", kw_only=True)
    alias: str = field(default="", kw_only=True)


def with_other_flows(simulation: Simulation) -> Simulation:
    """Compile the flows that `others` and `deployed` name, unless `flows` has them. Raises GraftError."""
    flows = dict(simulation.flows)
    for reference in (*(run.flow for run in simulation.others or ()), *(simulation.deployed or ())):
        if reference in flows:
            continue
        try:
            compiled = compile_other_flow(_locate(reference, simulation.base))
        except InvalidFlow:
            raise
        except UsageError as error:
            raise UsageError(f"the flow {reference} in [sim]: {error.message}", hint=error.hint) from None
        flows[reference] = OtherFlow(compiled.plan, compiled.simulation, compiled.triggers)
    if simulation.has_real_steps:
        _check_services(simulation, flows)
    return evolve(simulation, flows=flows)


def compile_other_flow(flow: str) -> Compiled:
    """Compile a flow besides the simulated one. Its import may connect only to the servers that are running."""
    services = dict(set(services_to_hide(flow)) - set(provided_services()))
    if not services or scratch_root() is not None:
        return compile_flow(flow, allow_outside=True)
    with decoys(tuple(services.items())) as contacted:
        try:
            compiled = compile_flow(flow, allow_outside=True)
        except GraftError:
            if not contacted:
                raise
    if contacted:
        raise UsageError(
            f"{flow} connects to {min(contacted)} when it is imported, but the simulated flow does not",
            hint="declare that in the simulated flow's [sim.services], and import this module in its own",
        )
    return compiled


def _check_services(simulation: Simulation, flows: Mapping[str, OtherFlow]) -> None:
    """Raise `UsageError` if another flow needs a service that the simulated flow lacks."""
    for reference, other in flows.items():
        for variable, kind in other.simulation.environment.services:
            if (variable, kind) not in simulation.environment.services:
                raise UsageError(
                    f'the flow {reference} declares the service {variable} = "{kind}", but the simulated flow does not',
                    hint="add it to the simulated flow's [sim.services], which all runs share",
                )


def _locate(reference: str, base: str) -> str:
    """Return the FLOW argument for a flow that is named relative to `base`."""
    target = python_target(reference, base)
    is_module = target is not None and reference.rpartition(":")[0] == target.module
    return reference if is_module else os.path.join(base, reference)
