"""Abbreviation and plain-text formatting of counterexample traces."""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Sequence
from heapq import nlargest
from typing import Final

from graft.sim.flow.causes import cause_lines, is_operator_action, suggest_fix
from graft.sim.flow.invariants import Finding
from graft.sim.flow.steps import step_name
from graft.sim.flow.world import FlowResult, TraceLine

MAX_LINES: Final = 18  # in an abbreviated trace
LAST_LINES: Final = 8  # always shown
_QUOTED: Final = re.compile(r"""[`'"]([^`'"\s]+)[`'"]""")


def relevant_lines(trace: Sequence[TraceLine], topic: str) -> list[int]:
    """Return the indexes of the lines to show: the start, the causes and the end.

    Any remaining space goes to the latest events of the steps that `topic` quotes, and last to repeated events.
    """
    if len(trace) <= MAX_LINES:
        return list(range(len(trace)))
    selected, steps = {0, *cause_lines(trace), *range(len(trace) - LAST_LINES, len(trace))}, _quoted_steps(topic)
    occurrences, candidates = Counter[str](), list[tuple[int, int]]()
    for number, line in enumerate(trace):
        occurrences[line.text] += 1
        if number not in selected and (line.fault or is_operator_action(line) or steps & _quoted_steps(line.text)):
            candidates.append((-occurrences[line.text], number))
    selected.update(number for _, number in nlargest(MAX_LINES - len(selected), candidates))
    return sorted(selected | {number + 1 for number in selected if number + 2 in selected})  # never elide just one line


def _quoted_steps(text: str) -> set[str]:
    return {step_name(path) for path in _QUOTED.findall(text)}


def replay_command(
    flow: str,
    result: FlowResult,
    *,
    members: int | None,
    faults: Sequence[str],
    explore: bool = False,
    tier: str | None = None,
    unattended: bool = False,
) -> str:
    """Return the command that reproduces a run. Faults that found no target are included, as they affect timing."""
    words = ["graft", "sim", flow, *(["--explore"] if explore else ["--seed", str(result.trial.seed)])]
    if result.trial.only is not None:
        others = sorted(result.trial.only.difference(result.struck))
        variant = [] if result.trial.variant is None else [result.trial.variant.name]
        words += ["--only", ",".join([*variant, *result.struck, *others]) or "none"]
    words += ["--tier", tier] if tier else []
    words += ["--unattended"] if unattended else []
    words += ["--members", str(members)] if members else []
    words += ["--faults", ",".join(faults)] if faults else []
    return shlex.join(words)


def format_counterexample(finding: Finding, result: FlowResult) -> str:
    """Format a finding with the trace that led to it."""
    story = result.story[: finding.line]
    lines = [finding.text, *(f"  {name} = {value}" for name, value in finding.values), ""]
    for number in relevant_lines(story, finding.text):
        line = story[number]
        lines.append(f"{'!' if line.fault else ' '} {f'{line.at_us / 1e6:.2f}s':>10}  {line.who:1}  {line.text}")
        lines += [f"{'':19}{message}" for message in line.detail.splitlines()]
    fix = suggest_fix(finding, story)
    return "\n".join([*lines, "", *([fix] if fix else [])])
