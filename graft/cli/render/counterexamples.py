"""Simulation reports, written for flow authors who need not know cluster internals."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

from attrs import frozen

from graft.cli.render.simulation_summary import labelled_lines, see_tips
from graft.cli.render.terminal import Paint, out, supports_unicode, width
from graft.formatting import join_names
from graft.sim.flow.advice import Advice
from graft.sim.flow.counterexamples import cause_lines, is_operator_action, relevant_lines, suggest_fix
from graft.sim.flow.invariants import Finding
from graft.sim.flow.world import FlowResult, TraceLine


@frozen
class ReportedRun:
    """A reported run and the command that reproduces it. `finding` is None if every invariant held."""

    result: FlowResult
    command: str
    finding: Finding | None = None
    frequency: str = ""


class TracePrinter:
    """A printer of findings and traces."""

    def __init__(self, *, full_trace: bool) -> None:
        self._full_trace = full_trace
        self.paint = Paint.of(sys.stdout)
        self._cross, self._bolt, self._dots = ("✗", "⚡", "…") if supports_unicode(sys.stdout) else ("x", "!", "...")

    def print_finding(self, finding: Finding, run: ReportedRun) -> None:
        """Print a finding, with `run` as the example."""
        trace = run.result.story[: finding.line]
        first, *more = finding.text.splitlines()
        out(f"{self.paint(self._cross, 'red', 'bold')} {self.paint(first, 'bold')}")
        for line in (*more, *(f"  {name} = {value}" for name, value in finding.values), run.frequency):
            out(f"  {line}")
        self.print_trace(trace, finding.text)
        fix = labelled_lines("help", suggest_fix(finding, run.result), "green", self.paint, width(sys.stdout))
        out("\n".join([*fix, *labelled_lines("rerun", run.command, "cyan", self.paint, None), ""]))

    def print_run(self, result: FlowResult, advice: Sequence[Advice]) -> None:
        """Print a run in which every invariant held."""
        self.print_trace(result.story)
        reason = f": {result.error}" if result.error else ""
        if missed := sorted((result.trial.only or frozenset()).difference(result.struck)):
            out(f"faults not triggered in this run: {join_names(missed)}")
        out(f"all invariants held{see_tips(advice)}; final status: {result.status}{reason}")
        out(f"trace {result.trace_hash}")

    def print_trace(self, trace: Sequence[TraceLine], topic: str = "") -> None:
        out()
        before = -1
        for number in range(len(trace)) if self._full_trace else relevant_lines(trace, topic):
            if number > before + 1:
                out(f"  {self._dots:>11}")
            line, before = trace[number], number
            mark, style = (self._bolt, "yellow") if line.fault else (" ", "cyan" * is_operator_action(line))
            text = f"{line.who:1}  {line.text}"
            out(f"{self.paint(mark, 'yellow')} {f'{line.at_us / 1e6:.2f}s':>11}  {self.paint(text, *style.split())}")
            for message in line.detail.splitlines():
                out(f"{'':20}{self.paint(message, 'red')}")
        out()


def describe_frequency(trace: Sequence[TraceLine], runs: int, total: int) -> str:
    """Describe a finding's frequency and required faults. One fault can affect several attempts."""
    marked = [line.fault for line in trace if line.fault]
    count = len(set(marked))
    needs = "occurs without faults" if not count else f"requires {count} fault{'s' * (count != 1)}"
    if len(marked) > count:
        needs += f" (triggered {len(marked)} times)"
    return needs if total == 1 else f"in {runs} of {total} runs; {needs}"


def finding_record(finding: Finding, result: FlowResult, runs: int, command: str) -> dict[str, Any]:
    return {
        "rule": finding.rule,
        "subject": finding.subject,
        "text": finding.text,
        "help": suggest_fix(finding, result),
        "values": dict(finding.values),
        "causes": cause_lines(result.story[: finding.line]),
        "runs": runs,
        "again": command,
        **run_record(result),
    }


def run_record(result: FlowResult) -> dict[str, Any]:
    return {
        "seed": result.trial.seed,
        "status": result.status,
        "error": result.error,
        "faults": list(result.struck),
        "trace": result.trace_hash,
        "story": [
            {
                "seconds": entry.at_us / 1e6,
                "member": entry.who,
                "text": entry.text,
                "detail": entry.detail,
                "fault": entry.fault,
                "leader": entry.leader,
            }
            for entry in result.story
        ],
    }
