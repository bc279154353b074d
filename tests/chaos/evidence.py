"""Parser for the execution log written by `steps.py`.

Events are ordered by line number, so ordering does not depend on clocks.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from attrs import define


@define
class Execution:
    """One execution of a step. `began` and `ended` are wall-clock ms; `ended` is None if it did not finish.

    `first`, `did` and `last` are the line numbers of its start, its effect (or None) and its last record. A killed step
    writes no final record.
    """

    run_id: str
    step: str
    member: str
    key: str  # the idempotency key
    undoes: str  # for an undo, the key of the compensated step; otherwise ""
    began: float
    first: int
    last: int
    did: int | None = None
    ended: float | None = None

    @property
    def node(self) -> str:
        """The node name without scopes or index: `send.undo` for `ship.undo/send.undo[1]`."""
        return self.step.rpartition("/")[2].partition("[")[0]


def read_evidence(file: Path) -> list[Execution]:
    """Return all executions in start order."""
    return parse_evidence(file.read_text().splitlines()) if file.exists() else []


def parse_evidence(lines: Iterable[str]) -> list[Execution]:
    executions: dict[str, Execution] = {}
    for number, line in enumerate(lines):
        what, run_id, step, member, serial, at, key, undoes = line.split()
        if what == "began":
            executions[serial] = Execution(run_id, step, member, key, undoes.strip("-"), float(at), number, number)
        execution = executions[serial]
        execution.last = number
        if what == "did":
            execution.did = number
        elif what == "ended":
            execution.ended = float(at)
    return list(executions.values())
