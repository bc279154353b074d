"""Loading and running the cases in `*.flowtest.toml` files."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from graft.plan import Node
from graft.plan.joins import DEFAULT_JOIN
from graft.plan.targets import is_placeholder
from graft.reasons import parse_reason
from graft.sim.flow.cases import CaseResult, StepEnd
from graft.sim.flow.invariants import PlannedStep
from graft.sim.flow.steps import known_name
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.simulation.isolation import call_isolated, services_to_hide
from graft.use_cases.simulation.mocked_flows import run_mocked
from graft_dsl import Compiled
from graft_dsl.reader.flow_tests import FlowCase, read_flow_tests
from graft_dsl.reader.sim_override import SimOverride


def read_cases(path: Path, named: str = "", *, allow_outside: bool) -> list[FlowCase]:
    """Load a test file. Raises InvalidFlow for errors in it or its flow, and UsageError if the flow is missing."""

    def compile_case(flow: str, splice: SimOverride | None) -> Compiled:
        load = partial(compile_flow, flow, splice=splice, allow_outside=allow_outside)
        return call_isolated(services_to_hide(flow), load)

    return read_flow_tests(path, compile_case, named)


def run_flow_case(case: FlowCase) -> CaseResult:
    return call_isolated(services_to_hide(case.flow), partial(run_mocked, case.compiled, case.expected))


def coverage_gaps(runs: Sequence[Mapping[str, StepEnd]], planned: Mapping[str, PlannedStep]) -> Iterator[str]:
    """Yield the steps that never ran, the conditions that were never false and the joins that saw only successes."""
    outcomes: dict[str, list[StepEnd]] = {}
    for run in runs:
        for path, end in run.items():
            outcomes.setdefault(known_name(path, planned), []).append(end)
    for name, step in planned.items():
        if name.endswith("/check"):
            continue  # runs only after a fault, which `graft sim` covers
        if is_placeholder(step.node):
            continue
        ends = outcomes.get(name, [])
        was_false = [parse_reason(end.reason).kind == "when_false" for end in ends]
        if all(end.status == "skipped" for end in ends):
            yield f"`{name}` runs"
        elif step.node.when is not None and not any(was_false):
            yield f"the `when` of `{name}` is false"
        if step.node.join != DEFAULT_JOIN and not any(_decides_join(run, name, step.node, planned) for run in runs):
            yield f"the `join` of `{name}` sees an unsuccessful dependency"


def _decides_join(run: Mapping[str, StepEnd], name: str, node: Node, planned: Mapping[str, PlannedStep]) -> bool:
    group = name.removesuffix(node.name)
    needs = {group + dependency for dependency in node.needs}
    return any(end.status != "succeeded" and known_name(path, planned) in needs for path, end in run.items())
