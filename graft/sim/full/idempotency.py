"""The check that repeating a real task changes nothing.

Comparing only the final state with a fault-free run would blame retries for the order of concurrent steps, and could
not judge undos or failed runs. So a task answers only for the state that changed during its repeat:

* If the repeat directly follows a complete call, that call left the fault-free state, and any change is a finding.
* If the first call was interrupted or other tasks intervened, a change may be legitimate. It is a finding if the final
  state differs from that of the same seed without faults.

Contents that vary between identical runs, such as random ids, are compared only by size.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cached_property
from itertools import groupby
from os.path import commonprefix
from pathlib import Path
from typing import Final

from attrs import evolve, frozen

from graft.safe_text import one_line
from graft.sim.flow.invariants import Finding
from graft.sim.flow.world import FlowTrial
from graft.sim.full.calls import TaskCall
from graft.sim.full.environment import RunEnvironment
from graft.sim.full.snapshots import DELETED_FILES, NEW_FILES, Contents, Snapshot, snapshot_file

RULE: Final = "not_idempotent"
EXCERPT: Final = 80  # characters
GENERAL_FIX: Final = "make it accept work that is already done"
FIXES: Final = {
    "row": "upsert by a unique key, or delete and insert in one transaction",
    "line": "replace the file instead of adding to it",
    "file": "derive file names from the task's arguments",
    "request": "send `ctx.idempotency_key` as the Idempotency-Key header",
    "item": "pass `ctx.idempotency_key` to a service that deduplicates by it",
}
"""The usual fix, by `Contents.unit`."""


@frozen
class Difference:
    """A part of the state that is not as expected."""

    name: str
    expected: Contents
    actual: Contents

    @property
    def is_resized(self) -> bool:
        return self.actual.items.total() != self.expected.items.total()

    def describe(self) -> str:
        actual, expected = self.actual.items, self.expected.items
        if self.is_resized:
            unit = self.actual.unit + ("" if actual.total() == 1 else "s")
            if self.name in (NEW_FILES, DELETED_FILES):
                example = min(actual - expected or expected - actual)
                return f"left {actual.total()} {self.name} instead of {expected.total()}, such as {example}"
            return f"left {actual.total()} {unit} instead of {expected.total()} in {self.name}"
        new, old = min(actual - expected), min(expected - actual)
        start = max(0, len(commonprefix([new, old])) - EXCERPT // 2)  # noqa: RUF071 - these are not paths
        return f"left {_excerpt(new, start)} instead of {_excerpt(old, start)} in {self.name}"


def _excerpt(text: str, start: int) -> str:
    return f"{'…' if start else ''}{text[start : start + EXCERPT]}{'…' if len(text) > start + EXCERPT else ''}"


def differences(expected: Snapshot, actual: Snapshot) -> Iterator[Difference]:
    for name, contents in (expected | actual).items():
        old, new = _contents(expected, name, contents), _contents(actual, name, contents)
        if old is not None and new is not None and old.items != new.items:
            yield Difference(name, old, new)


def _contents(snapshot: Snapshot, name: str, other: Contents) -> Contents | None:
    """Return a part of a snapshot, or None if its file does not exist, which the list of new files reflects."""
    if name in snapshot:
        return snapshot[name]
    if other.file and all(contents.file != other.file for contents in snapshot.values()):
        return snapshot_file(Path.cwd(), other.file).get(name)  # it was not written, so the original applies
    return evolve(other, items=Counter())


class IdempotencyCheck:
    """The check of one finished run. `rerun` simulates another trial, which few runs need."""

    def __init__(self, run: RunEnvironment, rerun: Callable[[FlowTrial], RunEnvironment]) -> None:
        self._run, self._rerun = run, rerun

    def findings(self) -> Iterator[Finding]:
        for index, call in enumerate(self._run.calls):
            if call.previous is None or call.assignment.is_check or call.assignment.node.effect == "once":
                continue
            if call.error and call.follows_success and self._run.latest[call.key] is call:
                yield self._finding(call, f"after a lost result raised {call.error[:300]}", GENERAL_FIX)
            elif (difference := next(self._damage(index, call), None)) is not None:
                yield self._finding(
                    call, difference.describe(), FIXES.get(difference.actual.unit, GENERAL_FIX), difference
                )

    def _damage(self, index: int, call: TaskCall) -> Iterator[Difference]:
        assert call.previous is not None
        if not call.has_returned or call.before == call.after:
            return
        is_redundant = call.previous.has_returned and call.is_isolated
        if is_redundant and call.is_consecutive:
            for change in differences(call.before, call.after):
                if change.is_resized or self._recurs(change, index):
                    yield change
        elif self._is_comparable():
            is_exact = is_redundant or _order(self._run) == _order(self._fault_free)
            for change in differences(self._fault_free.final, self._run.final):
                if self._is_only_suspect(call, change.name) and (
                    change.is_resized or (is_exact and self._twin.final.get(change.name) == change.actual)
                ):
                    yield change

    def _recurs(self, change: Difference, index: int) -> bool:
        return any(call.after.get(change.name) == change.actual for call in self._twin.calls[index : index + 1])

    def _is_only_suspect(self, call: TaskCall, name: str) -> bool:
        """Return whether no repeat of another step, real or mocked, could explain a difference."""
        suspects = {other.name for other in self._run.calls if other.before.get(name) != other.after.get(name)}
        is_disturbed = name.startswith("world.") and _model_effects(self._run) != _model_effects(self._fault_free)
        return suspects == {call.name} and not is_disturbed

    def _is_comparable(self) -> bool:
        """Return whether the run did the same work as it does without faults."""
        return _outcomes(self._run) == _outcomes(self._fault_free)

    @cached_property
    def _fault_free(self) -> RunEnvironment:
        return self._rerun(evolve(self._run.world.trial, faults=(), only=frozenset()))

    @cached_property
    def _twin(self) -> RunEnvironment:
        return self._rerun(self._run.world.trial)

    def _finding(self, call: TaskCall, problem: str, fix: str, difference: Difference | None = None) -> Finding:
        is_declared = call.name in self._run.world.scenario.simulation.declared
        claim = f"declared {call.assignment.node.effect}" if is_declared else "idempotent by default"
        hint = fix if call.assignment.undoes_key else f'{fix}; otherwise use effect = "once" with a `check`'
        if difference is not None and difference.name not in (NEW_FILES, DELETED_FILES):
            hint += f". If the change is harmless, set [sim] ignore = [{json.dumps(difference.name)}]"
        assert self._run.sandbox.view is not None
        problem = self._run.sandbox.view.hide_location(problem)
        return Finding(RULE, call.name, one_line(f"`{call.name}` is {claim}, but a retry {problem}"), hint)


def _order(run: RunEnvironment) -> list[tuple[str, str]]:
    return [key for key, _ in groupby(run.timeline)]


def _outcomes(run: RunEnvironment) -> dict[tuple[str, str], bool]:
    return {key: call.has_returned for key, call in run.latest.items() if not call.assignment.is_check}


def _model_effects(run: RunEnvironment) -> list[str]:
    steps = run.world.steps
    return [effect.path for effect in steps.effects.all if steps.world.model_of(effect.name)]
