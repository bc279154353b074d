"""Logging in an app: its records are copied to the logs of steps, and the failures of steps are logged to it.

A handler on the root logger would disable `logging.basicConfig`, so `Logger.callHandlers` is wrapped instead. A record
is copied after the app's handlers have had it, because the filters of its logger and of those handlers may mask it.
"""

from __future__ import annotations

import logging
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import TracebackType
from typing import Any, Final
from weakref import WeakKeyDictionary

import trio

from graft.apps import logger
from graft.async_flows.exceptions import chain_of, origin_of
from graft.async_flows.values.task_frames import append_task_frames
from graft.engine.commands import RULES
from graft.engine.retries import INTERRUPTED, may_have_happened, may_park, may_retry
from graft.plan import ErrorRecord
from graft.plan.apps import REPLAY
from graft.plan.calls import decode_activation, is_function
from graft.statuses import LOST_MEMBER
from graft.usercode.calling_step import StepRun
from graft.utilities.caches import BoundedDict
from graft.worker.assignment import Assignment, Outcome
from graft.worker.attempt import RunningAttempt
from graft.worker.failures import TIMED_OUT
from graft.worker.logs.records import format_record, is_masked_copy
from graft.worker.logs.redaction import Redactor
from graft.worker.logs.tracebacks import user_traceback
from graft.worker.python.current_step import run_of, running_step
from graft.worker.python.sentry_scopes import adopt_scope, isolation_scope

MAX_FAILED_SCOPES: Final = 256

# The wrappers of closed workers, with the methods that they have replaced.
_retired: Final = WeakKeyDictionary[Callable[..., Any], Callable[..., Any]]()

ExceptionInfo = tuple[type[BaseException], BaseException, TracebackType | None]


@contextmanager
def copy_records(app_worker: object) -> Iterator[None]:
    """Copy the log records of a worker's steps to the logs of those steps."""
    previous_call_handlers = logging.Logger.callHandlers
    previous_handle = logging.Handler.handle
    # The records that are being handled, each with the version of it that its step's log is to get.
    masked: dict[logging.LogRecord, logging.LogRecord] = {}

    def call_handlers(logger: logging.Logger, record: logging.LogRecord) -> None:
        step = running_step()
        if step is None or step.app_worker is not app_worker or call_handlers in _retired:
            previous_call_handlers(logger, record)
            return
        masked[record] = record
        try:
            previous_call_handlers(logger, record)
        finally:
            shown = masked.pop(record, record)
        with suppress(Exception):  # The app's handlers report a bad format string.
            step.log.note(format_record(shown), "log")

    def handle(handler: logging.Handler, record: logging.LogRecord) -> Any:
        result = previous_handle(handler, record)
        if is_masked_copy(result, record) and record in masked:
            masked[record] = result
        return result

    with _replacing(logging.Logger, "callHandlers", call_handlers), _replacing(logging.Handler, "handle", handle):
        yield


@contextmanager
def _replacing(cls: type, name: str, wrapper: Callable[..., Any]) -> Iterator[None]:
    """Replace a method. If something else wraps it meanwhile, such as Sentry, the wrapper has to stay."""
    previous = getattr(cls, name)
    setattr(cls, name, wrapper)
    try:
        yield
    finally:
        _retired[wrapper] = previous
        while getattr(cls, name) in _retired:
            setattr(cls, name, _retired[getattr(cls, name)])


async def log_warnings(attempt: RunningAttempt, warned_sites: set[str]) -> None:
    """Log an attempt's first warning, and those about lines of code that are not in `warned_sites` yet.

    An app prints no summary of a run, which would show them.
    """
    if attempt.warning:
        await _log_warning(attempt, attempt.warning)
    for site, text in list(attempt.site_warnings.items()):
        if site not in warned_sites:
            warned_sites.add(site)
            await _log_warning(attempt, text)


async def _log_warning(attempt: RunningAttempt, text: str) -> None:
    fields = {"run_id": attempt.assignment.run_id, "step": attempt.assignment.path, "title": text}
    message = "The step %(step)s of run %(run_id)s has a warning: %(title)s"
    # A handler may block or fail. The warning is also in the step's log.
    with suppress(Exception):
        await trio.to_thread.run_sync(logger.warning, message, fields, abandon_on_cancel=True)


class FailedScopes:
    """The Sentry scopes of the steps that have recently failed on one worker.

    A task's exception is reported only once its flow has let it pass, which is in another attempt. The report should
    still have the task's user and breadcrumbs.
    """

    def __init__(self) -> None:
        self._scopes = BoundedDict[tuple[StepRun, str], object](limit=MAX_FAILED_SCOPES)  # by run and step path

    def pass_on(self, attempt: RunningAttempt, outcome: Outcome) -> None:
        """Keep the scope of a failed step, or give a failed flow that of the step whose exception it has raised."""
        if outcome.error is None or (scope := isolation_scope()) is None:
            return
        assignment = attempt.assignment
        run = run_of(assignment)
        if not is_function(assignment.node):
            self._scopes[run, assignment.path] = scope
            return
        origin = None if attempt.exception is None else origin_of(attempt.exception)
        if origin is not None and origin.error is not None and (run, origin.error.node) in self._scopes:
            adopt_scope(self._scopes.pop((run, origin.error.node)))


async def log_failure(attempt: RunningAttempt, outcome: Outcome) -> None:
    """Log a failed attempt: as a warning if a retry or an async flow may handle it, and otherwise as an error."""
    assignment = attempt.assignment
    node = assignment.node
    error = outcome.error
    may_have_effect = node.effect == "once" and (outcome.is_in_doubt or may_have_happened(outcome.status, error, RULES))
    if may_have_effect and error is None:
        error = INTERRUPTED
    if error is None or not (may_have_effect or outcome.status in ("failed", "timed_out")):
        return
    if is_function(node) and (assignment.is_check or _was_logged(attempt.exception)):
        return
    level = logging.ERROR
    if error.type == REPLAY:
        message = "Run %(run_id)s is parked, because release %(release)s cannot continue %(step)s: %(title)s"
    elif is_function(node) and outcome.adds is not None and decode_activation(outcome.adds).parking is not None:
        message = "Run %(run_id)s is parked by an exception: %(title)s"
    elif is_function(node):
        message = "A flow failed in run %(run_id)s: %(title)s"
    elif may_have_effect:
        message = "The step %(step)s of run %(run_id)s may have taken effect: %(title)s"
    elif may_retry(node.retry, assignment.attempt, error, RULES) and not outcome.is_permanent:
        level = logging.WARNING
        message = "Attempt %(attempt)d of %(step)s in run %(run_id)s failed, and will be retried: %(title)s"
    else:
        message = "The step %(step)s failed in run %(run_id)s: %(title)s"
        if _reaches_async_flow(assignment, outcome, error):
            level = logging.WARNING
    fields = {
        "run_id": assignment.run_id,
        "flow": assignment.flow,
        "step": assignment.path,
        "attempt": assignment.attempt,
        "release": assignment.app and assignment.app.release,
        "title": error.title,
    }
    exception = attempt.exception
    redactor = attempt.redactor

    def log() -> None:
        with suppress(Exception):  # A faulty handler must not stop the worker.
            info = _exception_info(exception, redactor)
            logger.log(level, message, fields, exc_info=info)
            if level == logging.ERROR and logger.isEnabledFor(level):
                _report_to_sentry(message % fields, info)

    # A handler may block, for example to send an email. Without a thread, the failure is still in the run's history.
    with suppress(RuntimeError):
        await trio.to_thread.run_sync(log, abandon_on_cancel=True)


def _reaches_async_flow(assignment: Assignment, outcome: Outcome, error: ErrorRecord) -> bool:
    """Return whether a step's last failure is raised in an async flow, as opposed to waiting for an operator."""
    node = assignment.node
    is_parked = not outcome.is_permanent and may_park(node.retry, error)
    return assignment.is_awaited and not is_parked


def _report_to_sentry(message: str, info: ExceptionInfo | None) -> None:
    """Report an error if the app uses Sentry without its logging integration, as version 3 does by default."""
    sentry = sys.modules.get("sentry_sdk")
    if sentry is None or sentry.get_client().get_integration("logging") is not None:
        return
    if info is None:
        sentry.capture_message(message, level="error")
    else:
        sentry.capture_exception(info)


def _was_logged(error: BaseException | None) -> bool:
    """Return whether a flow has only passed on failures of sub-flows, which have been logged as errors."""
    if error is None:
        return False
    origin = origin_of(error)
    if origin is None and isinstance(error, BaseExceptionGroup):
        return all(map(_was_logged, error.exceptions))
    return origin is not None and origin.is_sub_flow and origin.error is not None and _is_from_worker(origin.error)


def _is_from_worker(error: ErrorRecord) -> bool:
    """Return whether a worker has reported an error as a failure. The engine creates others, such as a rejection."""
    if error.type == "timeout":
        return error.title.startswith(TIMED_OUT)
    return error.attempt > 0 and error.type != LOST_MEMBER


def _exception_info(error: BaseException | None, redactor: Redactor | None) -> ExceptionInfo | None:
    """Return the `exc_info` for an exception.

    Error trackers read its attributes, its causes and the variables of its frames, none of which can be redacted. So in
    a run with secrets, they get a substitute with the same class name, and the redacted traceback as a note.
    """
    if error is None:
        return None
    for raised in chain_of(error):
        append_task_frames(raised)
    frames = user_traceback(error) or error.__traceback__
    if not redactor:
        return type(error), error, frames
    cls = type(type(error).__name__, (Exception,), {"__module__": type(error).__module__})
    substitute = cls(redactor.message(str(error)))
    substitute.add_note(redactor.excerpt("".join(traceback.format_exception(type(error), error, frames))).rstrip())
    return cls, substitute, None
