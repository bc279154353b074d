"""The exceptions that `graft.run` raises for a run without a result."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from graft.errors import GraftError
from graft.import_aliases import keep_released_names
from graft.statuses import NO_CLEANUP

if TYPE_CHECKING:
    from graft.api.runs import InboxItem, RunView
    from graft.plan import ErrorRecord

MAX_LISTED: Final = 3  # errors in the message


class RunFailed(GraftError):
    """A run failed, timed out or was cancelled. The message includes the traceback of the failed step.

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
        run_id: The id of the run.
        step: The path of the step.
    """

    def __init__(self, item: InboxItem, flags: str) -> None:
        hint = f"`graft inbox{flags}` shows how to continue it"
        super().__init__(f"run {item.run_id} is blocked at {item.path}: {item.ask}", hint=hint)
        self.run_id, self.step = item.run_id, item.path


def failure_of(run: RunView) -> RunFailed:
    """Return the exception for a run that finished unsuccessfully."""
    from graft.api.json_records import walk_steps

    errors = () if run.error is None else tuple(run.error.leaves())
    listed = [part for error in errors[:MAX_LISTED] for part in dict.fromkeys((error, next(error.origins())))]
    lines = [f"{error.node or run.name}: {error.title} ({error.type})\n{error.detail}".rstrip() for error in listed]
    if len(errors) > MAX_LISTED:
        lines.append(f"and {len(errors) - MAX_LISTED} more")
    message = f"run {run.run_id} {run.status.replace('_', ' ')}: " + ("\n".join(lines) or run.reason)
    hint = f"`graft.get_run({run.run_id!r}, flow).retry()` reruns the steps that did not succeed"
    if run.status == "cancelled" and any(step.reason.endswith(NO_CLEANUP) for step in walk_steps(run.steps)):
        message += f"; {NO_CLEANUP}"
        hint = "undos are not affected, but whatever its `except` and `finally` blocks would have done is left to you"
    cls = RunCancelled if run.status == "cancelled" else RunFailed
    return cls(message, run_id=run.run_id, status=run.status, errors=errors, hint=hint)


keep_released_names(__name__)
