"""Recovery of the exception that user code has raised from the wrappers that Python and Trio put around it."""

from __future__ import annotations

from graft.utilities.exception_groups import unwrap_group


def as_raised(error: BaseException) -> BaseException:
    """Return the exception as user code raised it.

    This unwraps single-exception groups, and the RuntimeError that replaces a StopIteration in a coroutine.
    """
    error = unwrap_group(error)
    cause = error.__cause__
    if isinstance(error, RuntimeError) and isinstance(cause, StopIteration):
        match error.args:
            case [str(message)] if message.startswith("coroutine "):
                return cause
    return error
