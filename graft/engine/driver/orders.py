"""Orders from the orchestrator to its host, which executes them immediately and in sequence."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from graft.engine import Happened, RunEnded, RunRemoved
from graft.engine.commands import Command
from graft.engine.effects import Announced, PlansReleased, ReleaseReduced
from graft.ids import StepKey
from graft.worker.assignment import Assignment


class RunAttempt(msgspec.Struct, frozen=True, eq=False):
    """Run an attempt and report its outcome to `Attempts.settled` exactly once."""

    assignment: Assignment


class StopAttempt(msgspec.Struct, frozen=True, eq=False):
    """Cancel an attempt. Its outcome is reported as usual."""

    key: StepKey
    token: int


class DetachJob(msgspec.Struct, frozen=True, eq=False):
    """Stop tracking an external job and leave it running. No outcome is reported."""

    key: StepKey
    token: int


class SubmitCommand(msgspec.Struct, frozen=True, eq=False):
    """Send a command to the current leader, retrying until it is applied."""

    command: Command


class ProposeCommand(msgspec.Struct, frozen=True, eq=False):
    """Propose a command to the local log, and pass the result to exactly one of the callbacks.

    Without a rejection callback, the proposal is retried until it is applied.
    """

    command: Command
    on_applied: Callable[[Any], None]
    on_rejected: Callable[[Exception], None] | None = None


class ReportReplaced(msgspec.Struct, frozen=True):
    """Notify watchers and observers that a snapshot replaced the state."""


Order = (
    RunAttempt
    | StopAttempt
    | DetachJob
    | SubmitCommand
    | ProposeCommand
    | ReportReplaced
    | Happened
    | Announced
    | RunEnded
    | PlansReleased
    | ReleaseReduced
    | RunRemoved
)
