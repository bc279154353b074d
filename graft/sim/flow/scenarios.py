"""Preparation of the state that all simulations of a flow share."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
from attrs import evolve

from graft.api.validation import parse_params
from graft.engine.commands import StartRun
from graft.engine.graph import PlanGraph
from graft.errors import InvalidParams, UsageError
from graft.expressions.trees import free_vars, walk
from graft.plan import Plan
from graft.plan.calls import is_async
from graft.plan.param_types import param_types
from graft.plan.records import without_secrets
from graft.plan.sim_settings import STATE_VARIABLES, CallResults, FlowInvariant, RunSpec, Simulation, world_name
from graft.sim.flow.approval_gates import gated_steps
from graft.sim.flow.cluster import BootstrappedCluster, ClusterSetup, HeapTier, bootstrap_cluster
from graft.sim.flow.cooperation.supplied import has_joins, run_key, setup_commands
from graft.sim.flow.coverage import Gap
from graft.sim.flow.expected_limits import with_expected_limits
from graft.sim.flow.faults import RunProfile, draw_faults
from graft.sim.flow.invariants import PlannedStep, planned_steps
from graft.sim.flow.mock_values import PARAMS, ValueUsage, infer_usage, param_example
from graft.sim.flow.models import load_models
from graft.sim.flow.operands import measure_calls
from graft.sim.flow.runs import RunStart, run_id
from graft.sim.flow.steps import StepShape, shape_key
from graft.sim.flow.world import FlowResult, FlowTrial, Scenario, run_trial

if TYPE_CHECKING:
    from graft.sim.in_process.program import Program

MARGIN_MS: Final = 1_000  # for the later run to reach the step
DEADLINE_DIVISOR: Final = 10  # an invented duration should not cause a timeout


def slow_latencies_us(plan: Plan, simulation: Simulation, planned: Mapping[str, PlannedStep]) -> dict[str, int]:
    """Return the duration of a slow attempt for each step whose concurrency an invariant measures.

    A default mock takes about 100 ms, so a run that starts seconds later would never meet it, and an `overlap` or
    `peak` invariant would hold by accident. The step's real duration is unknown, so some seeds let it outlast the later
    starts. Starting the runs earlier instead would contradict the user's `after`.
    """
    if not (steps := _contended_steps(simulation)):
        return {}
    duration_ms = MARGIN_MS + 2 * sum(run.after_ms for run in simulation.runs[1:])
    for deadline_ms in filter(None, _deadlines_ms(plan, planned)):
        duration_ms = min(duration_ms, deadline_ms // (DEADLINE_DIVISOR * len(simulation.runs)))
    return dict.fromkeys(steps, duration_ms * 1000)


def key_gaps(plan: Plan, simulation: Simulation, planned: Mapping[str, PlannedStep]) -> Iterator[Gap]:
    """Yield the unset params in concurrency keys. Being equal in every run, they hide a key that is too specific."""
    if not _contended_steps(simulation):
        return
    unset = {param.name for param in plan.root.params}.difference(
        simulation.params, *(run.params for run in simulation.runs)
    )
    limits = (plan.root.concurrency, *(step.node.concurrency for step in planned.values()))
    parts = [part for limit in limits if limit is not None and limit.key is not None for part in walk(limit.key)]
    for name in sorted(name for name in unset if ("attr", ("var", "params"), name) in parts):
        text = f"a concurrency key reads `params.{name}`, which was the same in every run"
        yield Gap(
            "invariant", f"params.{name}", text, "set it in [sim] runs, with different values if real runs differ"
        )


def _contended_steps(simulation: Simulation) -> list[str]:
    """Return the steps whose concurrency across several runs an invariant measures."""
    return [
        steps[0]
        for invariant in simulation.invariants
        for function, steps in measure_calls(invariant.tree)
        if function in ("overlap", "peak") and len(simulation.runs) > 1
    ]


def _deadlines_ms(plan: Plan, planned: Mapping[str, PlannedStep]) -> Iterator[int | None]:
    """Yield the time limits that span more than one attempt."""
    yield from (block.timeout_ms for block in plan.blocks)
    for step in planned.values():
        node = step.node
        yield from (node.total_timeout_ms, node.queue_timeout_ms, node.timeout_ms if node.action.is_scope else None)


def prepare_scenario(
    plan: Plan, simulation: Simulation, setup: ClusterSetup | None = None, program: Program | None = None
) -> Scenario:
    """Bootstrap a cluster for a flow, and import its async flows unless `program` has them.

    Raises `UsageError` if that fails, or a required param is missing.
    """
    plan, models = without_secrets(plan), load_models(simulation)
    founded, usage = (
        bootstrap_cluster(plan, setup or ClusterSetup(tuple("abcdefg"[: simulation.members]))),
        _typed_usage(plan, simulation),
    )
    shapes = dict[object, StepShape]()
    load_program = cache(partial(_load_program, founded, simulation, shapes, program))
    has_calls = any(map(is_async, plan.blocks)) or isinstance(simulation.results, CallResults)
    program = load_program() if has_calls or has_joins(simulation) else None
    example_params = frozenset[str]()
    if program is not None and (is_async(plan.root) or plan.root.is_task):
        examples = program.example_params(plan.root)
        example_params = frozenset(examples).difference(simulation.params)
        simulation = evolve(simulation, params={**examples, **simulation.params})
    unchecked = [] if simulation.has_real_steps and founded.setup.tier is not HeapTier else state_invariants(simulation)
    if unchecked:
        simulation = evolve(
            simulation, invariants=tuple(rule for rule in simulation.invariants if rule not in unchecked)
        )
    starts = run_starts(founded.graph, simulation, usage[PARAMS])
    planned = with_expected_limits(planned_steps(plan), starts[0].params)
    slow_us = slow_latencies_us(plan, simulation, planned)
    scenario = Scenario(
        founded, simulation, planned, usage, starts, models, program=program, load_program=load_program, shapes=shapes
    )
    gaps = [
        Gap("invariant", rule.text, f"the invariant needs real tasks: {rule.text}", "use --real") for rule in unchecked
    ]
    if program is not None:
        scenario = evolve(scenario, setup=tuple(setup_commands(simulation, program.supplied_plan)))
    return evolve(
        scenario, gated=gated_steps(planned), slow_us=slow_us, unchecked=tuple(gaps), example_params=example_params
    )


def state_invariants(simulation: Simulation) -> list[FlowInvariant]:
    """Return the invariants that read what real tasks have written, or a model that only their requests reach."""
    routed = {world_name(route.model) for route in simulation.environment.routes if route.model}
    routed -= {world_name(mock.model) for mock in simulation.mocks.values() if mock.model}
    models: list[object] = [("attr", ("var", "world"), name) for name in routed]
    models += (("index", ("var", "world"), ("const", name)) for name in routed)
    return [
        rule
        for rule in simulation.invariants
        if not free_vars(rule.tree).isdisjoint(STATE_VARIABLES) or any(part in models for part in walk(rule.tree))
    ]


def _typed_usage(plan: Plan, simulation: Simulation) -> dict[str, ValueUsage]:
    usage = infer_usage(plan)
    for name in sorted(usage.keys() & simulation.python_results.keys()):
        usage[name].declare(simulation.python_results[name])
    return usage


def _load_program(
    cluster: BootstrappedCluster, simulation: Simulation, shapes: dict[object, StepShape], program: Program | None
) -> Program:
    from graft.sim.in_process.program import Program  # see that package

    program = program or Program()
    program.base = Path(simulation.base).resolve()
    program.app = simulation.app
    program.importing, program.on_template = cluster.setup.tier().importing, partial(_add_shapes, shapes)
    program.note_task(cluster.graph.plan)
    for block in filter(is_async, cluster.graph.plan.blocks):
        program.resolve(block.nodes[-1], program.base / block.directory)
    return program


def _add_shapes(shapes: dict[object, StepShape], template: Plan, inferred: Simulation, example: Any) -> None:
    usage = _typed_usage(template, inferred)
    if example is not None:
        usage[template.root.nodes[0].name].prefer(example)
    for name, step in planned_steps(template).items():
        type_ = inferred.results.get(name, "any")
        shapes[shape_key(step.node)] = StepShape(type_, usage.get(name), name in inferred.declared)


def run_starts(graph: PlanGraph, simulation: Simulation, usage: ValueUsage) -> tuple[RunStart, ...]:
    """Return the runs to start. Raises `UsageError` if their params are invalid."""
    return tuple(
        _start(graph, run_id(number), evolve(run, params={**simulation.params, **run.params}), usage)
        for number, run in enumerate(simulation.runs or (RunSpec(),), 1)
    )


def _start(graph: PlanGraph, id: str, run: RunSpec, usage: ValueUsage) -> RunStart:
    params = _params(graph.plan, run.params, usage)
    command = StartRun(id, graph.hash, msgspec.json.encode(params), "/", key=run_key(graph.plan, id, params))
    return RunStart(command, params, run.after_ms * 1000)


def _params(plan: Plan, provided: Mapping[str, Any], usage: ValueUsage) -> dict[str, Any]:
    """Validate the params, generating examples for those that are missing."""
    missing = [param for param in plan.root.params if param.name not in provided and param.is_required]
    for name, type_ in param_types(plan).items():
        usage.field(name).declare(type_)
    examples = {param.name: param_example(param, usage.field(param.name)) for param in missing}
    try:
        return parse_params(plan, msgspec.json.encode(examples | dict(provided)))
    except InvalidParams as error:
        names = ", ".join(f"{param.name} = …" for param in missing) or "NAME = …"
        raise UsageError(error.message, hint=f"set the params for simulation: [sim] params = {{ {names} }}") from None


def run_baseline(scenario: Scenario) -> FlowResult:
    """Run the flow without faults."""
    return run_trial(scenario, FlowTrial(0, only=frozenset()))


def draw_trial(seed: int, profile: RunProfile, kinds: Sequence[str], only: frozenset[str] | None = None) -> FlowTrial:
    return FlowTrial(seed, draw_faults(seed, profile, kinds), only)
