"""Advice (a change that a simulation suggests but no invariant requires), and the symptoms on which it is based."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple

from attrs import asdict, frozen

from graft.plan import ErrorRecord
from graft.plan.error_types import matches
from graft.sim.flow.steps import ERRORS, LOST, SideEffect, step_name
from graft.statuses import NO_ANSWER

TRANSIENT: Final = frozenset({*ERRORS.values(), *LOST.values(), "http.5xx", "http.429", "http.connect"})
"""The error types that a retry can plausibly fix."""


@frozen
class Advice:
    """A suggested change to a flow.

    Attributes:
        rule: The kind of problem, such as `missing_retry`.
        step: The name of the step to change, or "" for the flow itself.
        message: What the simulation observed.
        fix: What to change.
        runs: The number of affected runs.
        key: The setting to change, such as `timeout`.
        is_warning: True for a probable bug, which fails `--strict`. Other advice is a suggestion.
        command: The command that shows an affected run, or "".
        rank: The position in the report, from 1 for the most important.
        file: The file that defines the step, or "" if it is unknown.
        line: The line of the setting, or else of the step.
        source_line: The text of that line.
    """

    rule: str
    step: str
    message: str
    fix: str
    runs: int = 0
    key: str = ""
    is_warning: bool = False
    command: str = ""
    rank: int = 0
    file: str = ""
    line: int = 0
    source_line: str = ""

    @property
    def location(self) -> str:
        """The location as `FILE:LINE`, or ""."""
        return f"{self.file}:{self.line}" if self.file else ""

    def record(self) -> dict[str, Any]:
        """Return the JSON form."""
        return asdict(self)


class Symptom(NamedTuple):
    """An observation about a step.

    It failed the run with a `transient` error, a `timeout` or a failed `request` of its real code, or only because
    of a `second_run`. Its retry changed the run's `outputs`. Or it took effect in a run in which `approval` was
    `approved` or had `expired`. For `unawaited`, `step` is the flow of a started run whose failure no run received.
    For `assumption`, it describes a check that a cancelled run has violated.
    """

    kind: Literal[
        "transient", "timeout", "request", "second_run", "outputs", "approved", "expired", "unawaited", "assumption"
    ]
    step: str
    approval: str = ""
    error: str = ""  # the exception that a `second_run` has caused


class SymptomLog:
    """A collector of symptoms. `gated` maps each approval to the steps that it should hold back."""

    def __init__(self, gated: Mapping[str, frozenset[str]]) -> None:
        self._gated = gated
        self._failures = set[Symptom]()
        self._verdicts: dict[str, Literal["approved", "expired"]] = {}  # by path

    def wait_changed(self, path: str, status: str, reason: str) -> None:
        if reason == NO_ANSWER or status == "timed_out":
            self._verdicts[path] = "expired"
        elif status == "succeeded":
            self._verdicts.setdefault(path, "approved")

    def add(self, symptom: Symptom) -> None:
        self._failures.add(symptom)

    @property
    def expired(self) -> set[str]:
        """The paths of the waits that got no answer."""
        return set(filter(self.has_expired, self._verdicts))

    def has_expired(self, path: str) -> bool:
        return self._verdicts.get(path) == "expired"

    def run_failed(self, error: ErrorRecord) -> None:
        for leaf in error.leaves():
            if leaf.type == "timeout":
                self._failures.add(Symptom("timeout", step_name(leaf.node)))
            elif any(matches(pattern, leaf.type) for pattern in TRANSIENT):
                self._failures.add(Symptom("transient", step_name(leaf.node)))

    def collect(self, effects: Iterable[SideEffect]) -> frozenset[Symptom]:
        return frozenset((*self._failures, *self._gated_effects(effects)))

    def _gated_effects(self, effects: Iterable[SideEffect]) -> Iterator[Symptom]:
        for path, verdict in self._verdicts.items():
            approval = step_name(path)
            for effect in effects:
                if effect.name in self._gated.get(approval, ()) and _in_same_scope(path, effect.path):
                    yield Symptom(verdict, effect.name, approval)


def _in_same_scope(path: str, other: str) -> bool:
    """Return whether two steps belong to the same run, and to the same item of every map that encloses both."""
    if _run_of(path) != _run_of(other):
        return False
    for part, other_part in zip(path.split("/"), other.split("/"), strict=False):
        if part != other_part:
            return step_name(part) != step_name(other_part)
    return True


def _run_of(path: str) -> str:
    return path.partition("[")[0].rpartition(":")[0]
