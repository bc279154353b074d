"""Source locations and syntax for the advice and findings of a simulation.

Hints about Python flows are rewritten in Python syntax. The simulator sees only the plan, so it writes every setting as
TOML. Hints contain placeholders such as `…`, which rules out a TOML parser.
"""

from __future__ import annotations

import linecache
import os
import re
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

from attrs import evolve

from graft.errors import UsageError
from graft.plan.computed_limits import has_timeout
from graft.plan.sim_settings import INVARIANT_KINDS, SLOW
from graft.sim.flow.advice import Advice
from graft.sim.flow.advice_rules import RerunCommand, missed_deadline, rank_advice, review_advice
from graft.sim.flow.coverage import CoverageReport
from graft.sim.flow.invariants import Finding
from graft.sim.flow.sweep import FlowSimulator, FlowSweep
from graft.sim.flow.verdict.invented import describe_failure
from graft.sim.flow.world import FlowResult, Scenario
from graft.sim.full.protection import PYTHON_SERVICES_HINT
from graft.use_cases.simulation.app_settings import FILE, table_header
from graft_dsl.declarations import FlowDecl as FlowDecl  # for `graft.testing`
from graft_dsl.diagnostics import SourceLocation

_SIM_SETTING: Final = re.compile(
    r'\[(?P<array>\[)?sim(?P<tables>(?:\.(?:\w+|"[^"]*"))*)\]\]? '
    r'(?P<key>\w+) = (?P<value>\{[^}]*\}|\[\{[^}]*\}\]|\[".*?"\]|"[^"]*"|true|false|…)'
)
_REWRITES: Final = {
    r'when = "default\(([\w-]+)\.out\.approved, false\)"': r".when(fn.default(\1.approved, False))",
    r'when = "([\w-]+)\.out\.approved"': r".when(\1.approved)",
    r"\bretry = \{ attempts = (\d+) \}": r'retry={"attempts": \1}',
    r'\beffect = "': 'effect="',
    r"`\$\{ \S+\.key \}`": r"`ctx.undoes_key` (outside a task, \g<0>)",
}


def hint_for_file(hint: str, file: str, *, app_flow: str = "") -> str:
    """Return a hint in the syntax of the file that it suggests changing.

    `app_flow` names a flow or task whose simulation settings are in its app's `pyproject.toml`.
    """
    if not file.endswith(".py"):
        return hint
    hint = hint.replace("]\nreal = false", "] real = false")
    for pattern, replacement in _REWRITES.items():
        hint = re.sub(pattern, replacement, hint)
    if not app_flow:
        hint = re.sub(r"\bapproved = true", '"approved": True', hint)
        return _SIM_SETTING.sub(_sim_argument, hint)
    hint = hint.replace(PYTHON_SERVICES_HINT, f"these tables belong in {FILE}")
    own_table = table_header(app_flow).removesuffix("]")
    hint = _SIM_SETTING.sub(lambda setting: f"{setting[0].replace('[sim', own_table, 1)} in {FILE}", hint)
    hint = re.sub(r"\[sim(?=\] params|\.params|\.runs)", own_table, hint)
    return re.sub(r"\[sim(?=[.\]])", table_header().removesuffix("]"), hint)


def _hint(flow: FlowDecl, hint: str, file: str) -> str:
    return hint_for_file(hint, file, app_flow=flow.name if flow.app_module else "")


def _sim_argument(setting: re.Match[str]) -> str:
    value = {"true": "True", "false": "False"}.get(setting["value"], setting["value"])
    if value.startswith(("{", "[{")):
        entries = re.sub(r'"?([\w.-]+)"? = ', r'"\1": ', value.strip("[]")[1:-1].strip())
        value = f"[{{{entries}}}]" if value.startswith("[") else f"{{{entries}}}"
    value = f'{{"{setting["key"]}": {value}}}'
    if setting["array"]:
        value = f"[{value}]"
    for bare, quoted in reversed(re.findall(r'(\w+)|"([^"]*)"', setting["tables"])):
        value = f'{{"{bare or quoted}": {value}}}'
    return f"@flow(sim={value})"


SETTINGS: Final = {
    "repeated": "effect",
    "once": "retry",
    "left_behind": "undo",
    "not_undone": "undo",
    "cut_short": "retry",
}
"""The setting to change for each built-in invariant whose subject is a step."""


def advise(flow: FlowDecl, simulator: FlowSimulator, sweep: FlowSweep, rerun: RerunCommand) -> list[Advice]:
    """Return the ranked advice for a sweep, with the lines to change."""
    return _located(flow, rank_advice(simulator, sweep, rerun))


def advise_on_run(flow: FlowDecl, simulator: FlowSimulator, sweep: FlowSweep, rerun: RerunCommand) -> list[Advice]:
    """Return the advice that a sweep of a single run reproduces."""
    warnings = []
    if any(symptom.kind == "expired" for symptom in sweep.symptoms):
        warnings = [entry for entry in rank_advice(simulator, sweep, rerun) if entry.is_warning and entry.command]
    ranked = enumerate([*warnings, *review_advice(simulator, sweep, rerun)], 1)
    return _located(flow, [evolve(advice, rank=rank) for rank, advice in ranked])


def _located(flow: FlowDecl, ranked: list[Advice]) -> list[Advice]:
    located = []
    for advice in ranked:
        if advice.file:  # It is the line of a call in an async flow.
            is_own_file = os.path.basename(flow.source.name) == advice.file
            file = flow.source.name if is_own_file else advice.file
            text = linecache.getline(os.path.abspath(file), advice.line).rstrip() if is_own_file else ""
            located.append(evolve(advice, fix=_hint(flow, advice.fix, ".py"), file=file, source_line=text))
            continue
        source = _locate(flow, advice.step, advice.key)
        fix = _hint(flow, advice.fix, source.file)
        located.append(evolve(advice, fix=fix, file=source.file, line=source.line, source_line=source.source_line))
    return located


def explain_finding(flow: FlowDecl, scenario: Scenario, finding: Finding, result: FlowResult) -> Finding:
    """Add the line to change to a built-in finding's hint, and for a timeout also its cause."""
    if finding.location:
        return evolve(finding, hint=f"{_hint(flow, finding.hint, '.py')} ({finding.location})")
    if finding.rule in INVARIANT_KINDS and result.locations and not finding.hint:
        return evolve(finding, hint=_race_hint(finding, result))
    if finding.rule in SETTINGS:
        hint, source = finding.hint, _locate(flow, finding.subject, SETTINGS[finding.rule])
    elif finding.rule == "calm" and (advice := _timeout_advice(scenario, result)) is not None:
        hint, source = f"{advice.message}; {advice.fix}", _locate(flow, advice.step, "timeout")
    elif finding.rule == "calm" and result.status == "failed" and not result.struck:
        text, hints = describe_failure(scenario, result)
        return evolve(finding, text=text, hint=_hint(flow, "\n".join(hints), flow.source.name))
    else:
        return evolve(finding, hint=_hint(flow, finding.hint, flow.source.name))
    return evolve(finding, hint=f"{_hint(flow, hint, source.file)} ({source.file}:{source.line})")


def _race_hint(finding: Finding, result: FlowResult) -> str:
    """Suggest a fix for an invariant that an async flow violates only in a certain order, or return ""."""
    slow = [path for path, _, kind in (name.rpartition(":") for name in result.struck) if kind == SLOW]
    fix = "await the earlier step before the later one" if "order" in finding.topics else ""
    if not slow:
        return fix
    location = f" ({result.locations[slow[0]]})" if slow[0] in result.locations else ""
    fix = fix or "handle that outcome too; after a deadline, check the scope's `cancelled_caught`"
    return f"this happens when `{slow[0]}`{location} loses a race: {fix}"


def explain_coverage(flow: FlowDecl, report: CoverageReport) -> CoverageReport:
    """Return the report with its hints in the flow's syntax."""
    gaps = tuple(evolve(gap, hint=_hint(flow, gap.hint, flow.source.name)) for gap in report.gaps)
    return evolve(report, gaps=gaps)


@contextmanager
def explain_errors(flow: FlowDecl) -> Generator[None]:
    """Rewrite the hint of a `UsageError` in the flow's syntax."""
    try:
        yield
    except UsageError as error:
        error.hint = error.hint and _hint(flow, error.hint, flow.source.name)
        raise


def _timeout_advice(scenario: Scenario, result: FlowResult) -> Advice | None:
    names = sorted(symptom.step for symptom in result.symptoms if symptom.kind == "timeout")
    for name in names:
        step = scenario.planned.get(name)
        if step is not None and has_timeout(step.node) and not step.node.action.is_scope:
            return Advice("deadline", name, f"`{name}` can outlast its time limit", "extend it, or speed up the step")
    return missed_deadline(scenario, result.trial) if names or result.status == "timed_out" else None


def _locate(flow: FlowDecl, step: str, key: str) -> SourceLocation:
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
    return source.locate((*at, key) if key else at, "key", None)
