"""What `graft sim` reports for an example and its mutants."""

from __future__ import annotations

import shutil
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from graft.errors import InvalidFlow, UsageError
from graft.use_cases.simulation.driver import SimulationOptions, simulate
from tests.flow_mutation.mutants import Document, Example

ERROR, FINDING, WARNING, SUGGESTION = "error", "finding", "warning", "suggestion"
ALARMS = (FINDING, WARNING)
"""The levels that count as detection.

A mutant that cannot be compiled or simulated does not count, unless the compiler names its unused gate (GR226).
"""


class Report(NamedTuple):
    level: str
    rule: str
    subject: str


class _FindingReached(Exception):
    """Stops a sweep at its first finding."""


class _Collector:
    """A `Reporter` that collects the first findings, or else the advice."""

    def __init__(self) -> None:
        self.reports = set[Report]()

    def progress(self, tier: Any, total: int) -> None:
        if tier.sweep.findings:
            self.reports |= {Report(FINDING, *key) for key in tier.sweep.findings}
            raise _FindingReached

    def counterexample(self, tier: Any, finding: Any, *_: Any) -> None:
        self.reports.add(Report(FINDING, finding.rule, finding.subject))

    def finished(self, tier: Any, summary: Any) -> None:
        for advice in () if summary is None else summary.advice:
            self.reports.add(Report(WARNING if advice.is_warning else SUGGESTION, advice.rule, advice.step))

    def _ignore(self, *_: Any) -> None:
        pass

    tier_ready = passed = _ignore


def _simulate(flow: str, seeds: int) -> set[Report]:
    collector = _Collector()
    try:
        simulate(flow, SimulationOptions(range(seeds)), collector)
    except _FindingReached:
        pass
    except (InvalidFlow, UsageError) as error:
        title = error.message.partition("\n")[0]
        return {Report(FINDING if "[GR226]" in title else ERROR, type(error).__name__, title)}
    return collector.reports


def simulate_copy(example: Example, files: dict[str, str], seeds: int) -> set[Report]:
    """Simulate an example with some files replaced. It gets a new process, because modules are imported only once."""
    context = get_context("forkserver")
    context.set_forkserver_preload([__name__, "graft.sim.full.tier", "graft_dsl.compiler"])
    with TemporaryDirectory() as directory, ProcessPoolExecutor(1, context) as pool:
        shutil.copytree(example.directory, directory, dirs_exist_ok=True, ignore=shutil.ignore_patterns(".*", "out"))
        for name, text in files.items():
            Path(directory, name).write_text(text)
        return pool.submit(_simulate, str(Path(directory, example.file)), seeds).result()


def merged(document: Document, additions: Document) -> Document:
    """Merge tables recursively, and concatenate lists."""
    result = dict(document)
    for key, value in additions.items():
        if isinstance(value, dict):
            result[key] = merged(document.get(key, {}), value)
        else:
            result[key] = [*document.get(key, ()), *value] if isinstance(value, list) else value
    return result
