"""Counterexample traces: the events that explain a finding, suggested fixes, and plain-text formatting."""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Sequence
from heapq import nlargest
from typing import Final

from graft.plan.sim_settings import CANCEL, LATE_ERROR, LOST_REPLY
from graft.sim.flow.invariants import Finding
from graft.sim.flow.steps import step_name
from graft.sim.flow.world import FlowResult, TraceLine

MAX_CAUSES: Final = 10

_FIXES: Final = {
    "overlap": "give the steps or runs that must not overlap the same concurrency key, or a pool of size 1",
    "order": "make the later step depend on the success of the earlier one, with `needs` or `when`",
    "pool_wait": "enlarge the pool, or do not hold it while waiting for a step that needs it too",
    **dict.fromkeys(("approval", "signal"), "set a `timeout` on the waiting step"),
}
"""Likely fixes, by the topic of a finding."""

_LOST_REPLY_FIX: Final = (
    "a step that fails may still have taken effect: check that its `retry`, `catch` and `undo` allow for that"
)

_LATE_ERROR_FIX: Final = (
    "a step that fails may still have taken effect: call it inside the `try` that cleans up after it; if it is atomic, "
    "set `late_error` to 0 in the `fails` of its mock"
)
_DAG_LATE_ERROR_FIX: Final = (
    "a step that fails may still have taken effect, and the steps that need it do not run: clean up in a `finally` "
    "step (`[finally.NAME]` in TOML); an `undo` covers the failure of later steps, but not an error of its own step"
)
_DAG_FAILURE_FIX: Final = (
    "after a step fails, the steps that need it do not run: if one of them must, clean up in a `finally` step "
    "(`[finally.NAME]` in TOML), or with an `undo` on the earlier step"
)
_CANCEL_FIX: Final = (
    "a run can be cancelled at any step, even one that has taken effect: clean up with an `undo`, or with a `finally` "
    "that covers the step itself"
)
_FAULT_FIXES: Final = {
    LOST_REPLY: _LOST_REPLY_FIX,
    LATE_ERROR: _LATE_ERROR_FIX,
    CANCEL: _CANCEL_FIX,
}
"""Likely fixes, by the kind of an injected fault."""

_DAG_FAULT_FIXES: Final = _FAULT_FIXES | {LATE_ERROR: _DAG_LATE_ERROR_FIX}

MAX_LINES: Final = 18  # in an abbreviated trace
LAST_LINES: Final = 8  # always shown
_QUOTED: Final = re.compile(r"""[`'"]([^`'"\s]+)[`'"]""")


def is_operator_action(line: TraceLine) -> bool:
    return line.kind == "operator"


def cause_lines(trace: Sequence[TraceLine]) -> list[int]:
    """Return the indexes of the varied mocks, faults, error messages and operator actions, omitting repeats.

    If there are too many, the first and the last are returned.
    """
    first: dict[tuple[str, str], int] = {}
    for number, line in enumerate(trace):
        if line.fault or line.detail or line.kind in ("operator", "variant"):
            first.setdefault((line.fault or line.text, line.detail), number)
    numbers, half = list(first.values()), MAX_CAUSES // 2
    return numbers if len(numbers) <= MAX_CAUSES else numbers[:half] + numbers[-half:]


def suggest_fix(finding: Finding, result: FlowResult) -> str:
    """Return the finding's hint, or else a likely fix, or "" if none is known."""
    if finding.hint:
        return finding.hint
    for topic, fix in _FIXES.items():
        if topic in finding.topics:
            return fix
    faults = {line.kind for line in result.story[: finding.line] if line.fault}
    fixes = _FAULT_FIXES if result.rounds else _DAG_FAULT_FIXES  # Only async flows have rounds.
    for kind, fix in fixes.items():
        if kind in faults:
            return fix
    is_cut_short = finding.rule == "eventually" and result.status == "failed" and not result.rounds
    return _DAG_FAILURE_FIX if is_cut_short else ""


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
    real: bool = False,
) -> str:
    """Return the command that reproduces a run. Faults that found no target are included, as they affect timing."""
    words = ["graft", "sim", flow, *(["--explore"] if explore else ["--seed", str(result.trial.seed)])]
    if result.trial.only is not None:
        others = sorted(result.trial.only.difference(result.struck))
        variant = [] if result.trial.variant is None else [result.trial.variant.name]
        words += ["--only", ",".join([*variant, *result.struck, *others]) or "none"]
    words += ["--real"] if real else ["--tier", tier] if tier else []
    words += ["--unattended"] if unattended else []
    words += ["--members", str(members)] if members else []
    words += ["--faults", ",".join(faults)] if faults else []
    return shlex.join(words)


def format_counterexample(finding: Finding, result: FlowResult) -> str:
    """Format a finding with the trace that led to it."""
    trace = result.story[: finding.line]
    lines = [finding.text, *(f"  {name} = {value}" for name, value in finding.values), ""]
    for number in relevant_lines(trace, finding.text):
        line = trace[number]
        lines.append(f"{'!' if line.fault else ' '} {f'{line.at_us / 1e6:.2f}s':>10}  {line.who:1}  {line.text}")
        lines += [f"{'':19}{message}" for message in line.detail.splitlines()]
    fix = suggest_fix(finding, result)
    return "\n".join([*lines, "", *([fix] if fix else [])])
