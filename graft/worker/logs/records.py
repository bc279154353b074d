"""Capture of the `logging` records of Python steps.

A handler on the root logger would disable the user's `basicConfig`, and duplicate the output of their handlers. So
`Logger.callHandlers` is wrapped instead: a step's record goes to the user's handlers, and then to the step's log unless
one of them is responsible for the console.
"""

from __future__ import annotations

import copy
import logging
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, TypeGuard

from graft.worker.python.current_step import PythonStep, calling_step

OWN_LOGGERS: Final = frozenset({"graft", "grpclib", "h2", "hpack", "httpx", "httpcore", "asyncio", "trio_asyncio"})
"""The packages that log on Graft's behalf. Outside steps, their records below WARNING are dropped."""

printed = threading.local()
"""The stream proxies set `printed.value`, which reveals console handlers such as Rich's."""

_FORMATTER: Final = logging.Formatter(logging.BASIC_FORMAT)
_is_capturing = False


@contextmanager
def capture_logging() -> Iterator[None]:
    """Capture records, from INFO up unless logging is configured. Enter this before importing user code; it nests."""
    global _is_capturing
    if _is_capturing:
        yield
        return
    original, root = logging.Logger.callHandlers, logging.root
    is_unconfigured = not root.handlers and root.level == logging.WARNING

    def call_handlers(logger: logging.Logger, record: logging.LogRecord) -> None:
        if (step := calling_step()) is not None:
            _dispatch(step, logger, record)
        elif not is_unconfigured or record.levelno >= logging.WARNING or logger.name.split(".")[0] not in OWN_LOGGERS:
            original(logger, record)

    _is_capturing = True
    logging.Logger.callHandlers = call_handlers  # type: ignore[method-assign, assignment]
    if is_unconfigured:
        root.setLevel(logging.INFO)
    try:
        yield
    finally:
        _is_capturing = False
        logging.Logger.callHandlers = original  # type: ignore[method-assign]
        if is_unconfigured and root.level == logging.INFO:
            root.setLevel(logging.WARNING)


def _dispatch(step: PythonStep, logger: logging.Logger, record: logging.LogRecord) -> None:
    if step.is_muted:
        return
    handlers = list(logger.handlers)
    while logger.propagate and logger.parent is not None:
        logger = logger.parent
        handlers += logger.handlers
    # A logger that does not propagate has opted out, apart from Python's last resort for warnings.
    is_handled = logger is not logging.root and (bool(handlers) or record.levelno < logging.WARNING)
    printed.value = False
    masked = record
    for handler in handlers:
        is_console = isinstance(handler, logging.StreamHandler) and _is_console(handler.stream)
        is_handled = is_handled or is_console or _feeds_listener(handler)
        if record.levelno < handler.level:
            continue
        if not is_console or type(handler).emit is not logging.StreamHandler.emit:
            if is_masked_copy(result := handler.handle(record), record):
                masked = result
        elif accepted := handler.filter(record):  # its stream may predate the proxies, and would lose the attribution
            _write(step, handler, accepted if isinstance(accepted, logging.LogRecord) else record)
    if not is_handled and not printed.value and (record.levelno >= logging.INFO or not _has_output(handlers)):
        _write(step, _FORMATTER, masked)


def is_masked_copy(result: object, record: logging.LogRecord) -> TypeGuard[logging.LogRecord]:
    """Return whether `Handler.handle` has just returned a copy of a record, in which its filters have changed the text.

    Only this result shows what they did, since calling a filter again would disturb one that has state.
    """
    if isinstance(result, logging.LogRecord) and result is not record:
        with suppress(Exception):  # The handler has reported a bad format string.
            return format_record(result) != format_record(record)
    return False


def format_record(record: logging.LogRecord) -> str:
    """Return a record's text in the default format, without caching any of it in the record."""
    return _FORMATTER.format(copy.copy(record))


def _has_output(handlers: list[logging.Handler]) -> bool:
    return not all(isinstance(handler, logging.NullHandler) for handler in handlers)


def _feeds_listener(handler: logging.Handler) -> bool:
    """Return whether another thread emits the handler's records, possibly to the console."""
    return isinstance(handler, getattr(sys.modules.get("logging.handlers"), "QueueHandler", ()))


def _is_console(stream: Any) -> bool:
    for standard in (sys.__stdout__, sys.__stderr__):
        if stream is not None and stream in (standard, getattr(standard, "real", None)):
            return True
    return getattr(stream, "name", None) in ("<stdout>", "<stderr>")


def _write(step: PythonStep, formatter: logging.Formatter | logging.Handler, record: logging.LogRecord) -> None:
    try:
        text = formatter.format(record)
        if step.is_finished:  # the proxy knows whether a later step is using this thread
            print(text, file=sys.stderr)
        else:
            step.log.note(text, "log")
    except Exception:  # as in any handler, a bad format string is reported and does not fail the caller
        logging.Handler().handleError(record)
