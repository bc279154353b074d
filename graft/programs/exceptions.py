"""The exceptions that `graft.run` raises for a run without a result."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from graft.errors import GraftError
from graft.statuses import CLEANUP_SKIPPED
from graft.stored_names import keep_released_names

if TYPE_CHECKING:
    from graft.api.runs import InboxItem, RunView
    from graft.plan import ErrorRecord

MAX_LISTED: Final = 3  # errors in the message


class RunFailed(GraftError):
    """A run failed, timed out or was cancelled. The message includes the traceback of the failed step.

    If an async flow has raised an exception, `__cause__` is a copy of it.

    Attributes:
        run_id: The id of the run.
        status: `failed`, `timed_out` or `cancelled`.
        errors: The errors of all failed steps. Each has a `type` such as `python.ValueError`, a `title` and a `detail`.
        error: The first of them, or None.
        step: The path of its step, or "". For an async flow, this is the call that raised the error, if one did.
        traceback: That step's error detail: the traceback of a task, or the last output of a command.
    """

    def __init__(
        self, message: str, *, run_id: str, status: str, errors: tuple[ErrorRecord, ...] = (), hint: str | None = None
    ) -> None:
        super().__init__(message, hint=hint)
        self.run_id, self.status, self.errors = run_id, status, errors
        self.error = errors[0] if errors else None
        origin = self.error and next(self.error.origins())
        self.step, self.traceback = (origin.node, origin.detail) if origin else ("", "")


class RunCancelled(RunFailed):
    """A run was cancelled."""


class RunBlocked(GraftError):
    """A run cannot continue until an operator resolves an uncertain step, or retries a parked one.

    Attributes:
        run_id: The id of the run with that step, which may be one that the awaited run waits for.
        step: The path of the step.
    """

    def __init__(self, item: InboxItem, flags: str) -> None:
        hint = f"`graft inbox{flags}` shows how to continue it"
        super().__init__(f"run {item.run_id} is blocked at {item.path}: {item.ask}", hint=hint)
        self.run_id, self.step = item.run_id, item.path


def run_failure(
    run_id: str,
    flow: str,
    status: str,
    reason: str,
    error: ErrorRecord | None,
    cause: BaseException | None = None,
    *,
    skipped_cleanup: bool = False,
    notices: Sequence[str] = (),
    hint: str | None = None,
) -> RunFailed:
    """Return the exception for a run that finished unsuccessfully.

    Args:
        flow: The name of the run's flow.
        cause: The exception that failed the run, if it has been restored.
        skipped_cleanup: True if an async flow was cancelled without running its `except` and `finally` blocks.
        notices: Those of the run.
        hint: How to continue it.
    """
    errors = () if error is None else tuple(error.leaves())
    listed = [part for leaf in errors[:MAX_LISTED] for part in dict.fromkeys((leaf, next(leaf.origins())))]
    lines = [f"{part.node or flow}: {part.title} ({part.type})\n{part.detail}".rstrip() for part in listed]
    if len(errors) > MAX_LISTED:
        lines.append(f"and {len(errors) - MAX_LISTED} more")
    message = f"run {run_id} {status.replace('_', ' ')}: " + ("\n".join(lines) or reason)
    if skipped_cleanup:
        message += f"; {CLEANUP_SKIPPED}, because it was parked"
        hint = "undos are not affected, but whatever its `except` and `finally` blocks would have done is left to you"
    message = "\n".join((message, *notices[:MAX_LISTED]))
    cls = RunCancelled if status == "cancelled" else RunFailed
    failure = cls(message, run_id=run_id, status=status, errors=errors, hint=hint)
    if cause is not None:
        failure.__cause__ = cause
    return failure


def failure_of(run: RunView, hint: str | None = None) -> RunFailed:
    """Return `run_failure` for the view of a run, without a cause."""
    skipped_cleanup = run.status == "cancelled" and bool(run.cleanup_warning)
    return run_failure(
        run.run_id,
        run.name,
        run.status,
        run.reason,
        run.error,
        skipped_cleanup=skipped_cleanup,
        notices=run.notices,
        hint=hint,
    )


keep_released_names(__name__)
