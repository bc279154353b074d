"""Source locations and syntax for the advice and findings of a simulation."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from attrs import evolve

from graft.errors import UsageError
from graft.sdk.simulation_hints import hint_for_file
from graft.sim.flow.advice import Advice
from graft.sim.flow.advice_rules import RerunCommand, rank_advice
from graft.sim.flow.coverage import CoverageReport
from graft.sim.flow.deadlines import missed_deadline
from graft.sim.flow.invariants import Finding
from graft.sim.flow.sweep import FlowSimulator, FlowSweep
from graft.sim.flow.world import FlowResult, Scenario

if TYPE_CHECKING:
    from graft_dsl.declarations import FlowDecl as FlowDecl  # for `graft.testing`
    from graft_dsl.diagnostics import SourcePlace

SETTINGS: Final = {"repeated": "effect", "once": "retry", "left_behind": "undo", "cut_short": "retry"}
"""The setting to change for each built-in invariant whose subject is a step."""


def advise(flow: FlowDecl, simulator: FlowSimulator, sweep: FlowSweep, rerun: RerunCommand) -> list[Advice]:
    """Return the ranked advice for a sweep, with the lines to change."""
    located = []
    for advice in rank_advice(simulator, sweep, rerun):
        source = _locate(flow, advice.step, advice.key)
        fix = hint_for_file(advice.fix, source.file)
        located.append(evolve(advice, fix=fix, file=source.file, line=source.line, source_line=source.source_line))
    return located


def explain_finding(flow: FlowDecl, scenario: Scenario, finding: Finding, result: FlowResult) -> Finding:
    """Add the line to change to a built-in finding's hint, and for a timeout also its cause."""
    if finding.rule in SETTINGS:
        hint, source = finding.hint, _locate(flow, finding.subject, SETTINGS[finding.rule])
    elif finding.rule == "calm" and (advice := _timeout_advice(scenario, result)) is not None:
        hint, source = f"{advice.message}; {advice.fix}", _locate(flow, advice.step, "timeout")
    else:
        return evolve(finding, hint=hint_for_file(finding.hint, flow.source.name))
    return evolve(finding, hint=f"{hint_for_file(hint, source.file)} ({source.file}:{source.line})")


def explain_coverage(flow: FlowDecl, report: CoverageReport) -> CoverageReport:
    """Return the report with its hints in the flow's syntax."""
    gaps = tuple(evolve(gap, hint=hint_for_file(gap.hint, flow.source.name)) for gap in report.gaps)
    return evolve(report, gaps=gaps)


@contextmanager
def explain_errors(flow: FlowDecl) -> Generator[None]:
    """Rewrite the hint of a `UsageError` in the flow's syntax."""
    try:
        yield
    except UsageError as error:
        error.hint = error.hint and hint_for_file(error.hint, flow.source.name)
        raise


def _timeout_advice(scenario: Scenario, result: FlowResult) -> Advice | None:
    names = sorted(symptom.step for symptom in result.symptoms if symptom.kind == "timeout")
    for name in names:
        step = scenario.planned.get(name)
        if step is not None and step.node.timeout_ms is not None and not step.node.action.is_scope:
            return Advice("deadline", name, f"`{name}` can outlast its time limit", "extend it, or speed up the step")
    return missed_deadline(scenario, result.trial) if names or result.status == "timed_out" else None


def _locate(flow: FlowDecl, step: str, key: str) -> SourcePlace:
    """Locate a setting of a step, or of the flow if `step` is "". Fall back to the nearest enclosing definition."""
    block, source, at = flow.root, flow.source, tuple[str | int, ...]()
    for name in step.split("/"):
        if (node := block.find(name.removesuffix(".undo"))) is None:
            break
        source, at = flow.source, (*node.at, "undo") if name.endswith(".undo") else tuple(node.at)
        if node.flow is not None:
            flow, block = node.flow, node.flow.root
            if key not in node.keys:  # the sub-flow's own setting
                source, at = flow.source, ()
        elif node.block is not None:
            block = node.block
        else:
            break
    return source.place((*at, key) if key else at, "key", None)
