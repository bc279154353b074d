"""The `graft serve` process: logging, signal handling and shutdown."""

from __future__ import annotations

import errno
import logging
import os
import signal
from pathlib import Path
from typing import Any

import trio

from graft.api import exit_codes
from graft.config import Loaded, Settings, reload
from graft.errors import GraftError, StorageError, UsageError
from graft.member.server.cluster import Factory
from graft.member.server.web import OpenWeb
from graft.observability.audit import AUDIT_FILE, MAX_FILE_BYTES, Audit, file_audit_sink
from graft.observability.logs import set_up_logging
from graft.platform.system import tune_memory
from graft.utilities.exception_groups import first_error

log = logging.getLogger("graft.serve")


def serve(loaded: Loaded, *, stop_at_eof: bool = False, web: OpenWeb | None = None) -> int:
    """Run a member until a signal, or EOF on standard input if `stop_at_eof`, and return the exit code."""
    set_up_logging(loaded.settings)
    tune_memory()
    try:
        return trio.run(_serve, loaded, stop_at_eof, web)
    except (BaseExceptionGroup, OSError) as error:
        cause = convert_bind_error(root_cause(error) if isinstance(error, BaseExceptionGroup) else error)
        if loaded.settings.observability.log_format != "json" or not isinstance(cause, GraftError):
            raise cause from None
        log.error("%s", cause)  # keep the output valid JSON for log collectors
        return cause.exit_code


def convert_bind_error(error: BaseException) -> BaseException:
    """Convert a bind failure to a GraftError.

    An address that is in use or not yet assigned may become available, so it does not map to exit code 2, which tells
    service managers not to restart the member.
    """
    if not isinstance(error, OSError) or error.errno not in (errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.EACCES):
        return error
    kind = UsageError if error.errno == errno.EACCES else GraftError
    return kind(str(error.strerror or error), hint="choose another address with `--listen HOST:PORT`")


async def _serve(loaded: Loaded, stop_at_eof: bool, web: OpenWeb | None) -> int:
    stopping = trio.Event()
    code = exit_codes.SUCCEEDED
    state = _ServerState(loaded, web)
    receiver = trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
    with trio.CancelScope() as everything, receiver as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_listen, signals, state, stopping, everything)
            if stop_at_eof:
                nursery.start_soon(_watch_input, stopping)
            await _run(state, stopping)
            nursery.cancel_scope.cancel()
    if everything.cancelled_caught:
        log_forced_stop(state.running)
        code = exit_codes.INTERRUPTED
    return code


def log_forced_stop(running: int) -> None:
    """Log a forced stop that abandoned `running` steps."""
    if running:
        log.warning("forced stop: %d steps were abandoned and will restart elsewhere when the lease expires", running)
    else:
        log.info("forced stop")


class _ServerState:
    """State shared with the signal handlers."""

    def __init__(self, loaded: Loaded, web: OpenWeb | None = None) -> None:
        self.loaded = loaded
        self.factory = Factory(loaded.settings, tell=log.log, audit=_audit_sink(loaded.settings), web=web)
        self.running = 0  # steps running at the time of a forced stop
        self.reloading = trio.Lock()


async def _run(state: _ServerState, stopping: trio.Event) -> None:
    factory = state.factory
    with trio.CancelScope() as starting:  # until the cluster is up, a signal simply aborts
        async with trio.open_nursery() as nursery:

            async def cancel_start() -> None:
                await stopping.wait()
                if factory.cluster is None:
                    log.info("stopping")
                    starting.cancel()

            nursery.start_soon(cancel_start)
            async with factory.open() as cluster:
                await stopping.wait()
                log.info("stopping")
                await cluster.stop()
            nursery.cancel_scope.cancel()
    log.info("stopped")


async def _listen(signals: Any, state: _ServerState, stopping: trio.Event, everything: trio.CancelScope) -> None:
    async with trio.open_nursery() as nursery:
        async for number in signals:
            if number == signal.SIGHUP:  # a reload can block, and must not delay a stop
                nursery.start_soon(_reload, state)
            elif stopping.is_set():
                cluster = state.factory.cluster
                state.running = 0 if cluster is None else cluster.running
                everything.cancel()
            else:
                stopping.set()


async def _watch_input(stopping: trio.Event) -> None:
    while await trio.lowlevel.FdStream(os.dup(0)).receive_some():
        pass
    stopping.set()


async def _reload(state: _ServerState) -> None:
    """Reload the settings and apply those that can change at run time."""
    async with state.reloading:
        try:
            loaded, changed, deferred = await trio.to_thread.run_sync(reload, state.loaded, abandon_on_cancel=True)
            await state.factory.use(loaded.settings, changed)
        except GraftError as error:
            log.error("the settings were not reloaded: %s", error)
            return
        state.loaded = loaded
        log.info("reloaded the settings: %s", ", ".join(changed) if changed else "nothing changed")
        if deferred:
            log.warning("changes that take effect at the next start: %s", ", ".join(deferred))
        set_up_logging(loaded.settings)


def _audit_sink(settings: Settings) -> Audit:
    """Return the sink for the audit file. Rotating a custom one is left to the operator."""
    return file_audit_sink(audit_file(settings), 0 if settings.observability.audit_file else MAX_FILE_BYTES)


def audit_file(settings: Settings) -> Path:
    return Path(settings.observability.audit_file or Path(settings.storage.directory) / AUDIT_FILE)


def root_cause(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the root cause in an exception group. A storage failure takes precedence."""
    for kind in (StorageError, GraftError):
        matching, _ = group.split(kind)
        if matching is not None:
            return first_error(matching)
    return first_error(group)
