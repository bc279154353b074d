"""The exceptions with which handlers end an attempt. The worker converts them to `ErrorRecord`s."""

from __future__ import annotations

from graft.plan import ErrorRecord

DETAIL_CHARS = 4000
TITLE_CHARS = 500
TIMED_OUT = "timed out after "  # starts the title of a timeout that a worker, and not the engine, has enforced
YIELD_VARIABLE = "GRAFT_FLOW_YIELD_SECONDS"


class StepFailure(Exception):
    """A step failed. `type` is from `graft.plan.error_types`, and `title` is a single line.

    Messages are redacted and truncated when the error is recorded. `is_trusted` exempts a title that contains no step
    data, which would be garbled if a secret happened to match one of its words.
    """

    def __init__(
        self,
        type: str,
        title: str,
        detail: str = "",
        *,
        cause: tuple[ErrorRecord, ...] = (),
        retry_after_ms: int | None = None,
        is_trusted: bool = False,
    ) -> None:
        super().__init__(f"{type}: {title}")
        self.type = type
        self.title = title
        self.detail = detail
        self.cause = cause
        self.retry_after_ms = retry_after_ms
        self.is_trusted = is_trusted
        self.classes: tuple[str, ...] = ()  # see `ErrorRecord.classes`
        self.members: tuple[ErrorRecord, ...] = ()  # see `ErrorRecord.members`
        self.exception: BaseException | None = None  # what the step's code raised
        self.group: BaseException | None = None  # of that one exception, if the code raised it like this


class UnstorableResult(StepFailure):
    """The step's result cannot be stored. A retry would only repeat its work, so that needs `on` to name the type."""


class AttemptLost(StepFailure):
    """The attempt was interrupted by Graft, the machine or a shutdown, and does not count against its retries.

    `missing_blob` is the SHA-256 of the missing stored file, if that was the cause.
    """

    missing_blob = ""


class StepSkipped(StepFailure):
    """The step skipped itself. The title is the reason, and the type is the one it would have had as a failure."""


class StepDeferred(StepSkipped):
    """The step cannot start yet and should be tried again later."""


class StepStopped(BaseException):
    """The step is about to use a file that it lacks. Its `except Exception` must not continue without that."""


def describe_stuck_flow(limit_seconds: float, stack: str) -> tuple[str, str]:
    """Return the title and the detail of the error for an async flow's function that has exceeded its time limit."""
    hint = f"move long or blocking work into a task, or raise the limit with {YIELD_VARIABLE}"
    return f"the flow ran for {limit_seconds:g} s without awaiting a step", f"{stack}\n{hint}".lstrip("\n")


def render_seconds(milliseconds: int) -> str:
    return f"{milliseconds / 1000:g} s"
