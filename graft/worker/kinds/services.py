"""The services of a `run` step: servers that live for one attempt of its command.

A service is not a step, because a running process cannot be recorded. If "the server is ready" were a durable result,
a resumed or retried run would trust it although the server is gone. So the engine knows nothing of services, and every
attempt starts its own.

A `ready` probe that takes long may be stuck, or may be a script that waits for the server. No time limit suits both. So
the first slow probe keeps running, and meanwhile others run next to it, one at a time and each with a time limit. A
script may also have effects, such as loading fixtures, so that begins late, is logged, and can be turned off.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Final

import trio
from msgspec.structs import replace

from graft.plan.actions import RunAction, StepService
from graft.plan.error_types import SERVICE_EXITED, SERVICE_UNREADY
from graft.platform.processes import is_exiting, signal_name
from graft.worker.attempt import RunningAttempt
from graft.worker.failures import AttemptLost, StepFailure, render_seconds
from graft.worker.kinds.commands import (
    CLOSE_SECONDS,
    PreparedCommand,
    Tail,
    default_shell,
    run_command,
    run_process,
    start_process,
    stop_process,
    wait_for_exit,
)
from graft.worker.logs.redaction import RedactedStream
from graft.worker.processes.orphans import kill_strays
from graft.worker.processes.reservations import Reservation, reserve
from graft.worker.processes.shortage import reporting_shortage, retry_shortage
from graft.worker.processes.stop_signals import SIGNAL_DELAY_SECONDS
from graft.worker.processes.supervisor import HEARTBEAT
from graft.worker.processes.supervisor_client import OutputCallback, SupervisedProcess

MIN_PROBE_SECONDS: Final = 0.02
MAX_PROBE_SECONDS: Final = 0.5
PROBE_LIMIT_SECONDS: Final = 5.0
"""The first limit of a probe that runs next to a slow one, unless a quarter of the time limit is less."""
EXIT_DELAY_SECONDS: Final = 0.1
"""The wait after a failed command, which may have lost its connection just before the service's shell has exited."""


async def run_with_services(attempt: RunningAttempt, action: RunAction) -> Any:
    """Run the command while its services are up, and return the value of its output. Raises StepFailure."""
    return await run_command(attempt, action, partial(_run_processes, action.services))


async def _run_processes(
    services: Sequence[StepService], attempt: RunningAttempt, command: PreparedCommand, on_output: OutputCallback
) -> int:
    cleanup = AsyncExitStack()
    try:
        for service in services:
            reservation = await retry_shortage(attempt, _reserve)
            cleanup.push_async_callback(_release, attempt, reservation)
            command.added.update(service.variables(reservation.port, reservation.directory))
        return await _ServiceGroup(attempt, command, cleanup).run(services, on_output)
    finally:
        # A slow shutdown must not turn a finished command into a timeout or a missed heartbeat.
        attempt.set_waiting(True)
        with trio.CancelScope(shield=True):
            await cleanup.aclose()
        attempt.set_waiting(False)


async def _reserve() -> Reservation:
    with reporting_shortage("cannot reserve a port and a directory for a service", None):
        return await trio.to_thread.run_sync(reserve)


async def _release(attempt: RunningAttempt, reservation: Reservation) -> None:
    try:
        await trio.to_thread.run_sync(reservation.release)
    except OSError as error:
        attempt.warn(f"the service directory {reservation.directory} cannot be removed: {error.strerror}")


class _ServiceOutput:
    """The output of a service. It goes to the `log` stream under the service's name, and is never a heartbeat."""

    def __init__(self, attempt: RunningAttempt, name: str) -> None:
        self.tail = Tail()
        self._attempt = attempt
        self._name = name
        self._open_lines: set[str] = set()  # the streams whose last line is incomplete
        # Redaction comes first, because the log would not recognize a secret with a name in front of each line.
        redactor = attempt.redactor
        self._redacted = {stream: RedactedStream(redactor) for stream in ("out", "err")} if redactor else {}

    def feed(self, stream: str, data: bytes) -> None:
        if stream != HEARTBEAT:
            self.tail.feed(data)
            self._write(stream, self._redacted[stream].feed(data) if self._redacted else data)

    def finish(self) -> None:
        for stream, redacted in self._redacted.items():
            self._write(stream, redacted.finish())

    def _write(self, stream: str, data: bytes) -> None:
        if not data:
            return
        prefix = f"[{self._name}] ".encode()
        labelled = data[:-1].replace(b"\n", b"\n" + prefix) + data[-1:]
        if stream not in self._open_lines:
            labelled = prefix + labelled
        if data.endswith(b"\n"):
            self._open_lines.discard(stream)
        else:
            self._open_lines.add(stream)
        self._attempt.log.write("log", labelled, f"{self._name} {stream}")


class _Readiness:
    """The probes of one service, of which at most two run at a time. `report` describes the last that has failed."""

    def __init__(
        self, attempt: RunningAttempt, service: StepService, probe: Callable[[], Awaitable[tuple[int, str]]]
    ) -> None:
        self.report = "`ready` did not finish"
        self._log = attempt.log
        self._service = service
        self._probe = probe
        self._started_at = trio.current_time()
        # This is the time limit, which the step's own timeout may shorten.
        self._limit_seconds = min(service.ready_timeout_ms / 1000, attempt.scope.deadline - self._started_at)
        # This is when the latest probe without a limit becomes slow.
        self._slow_at = self._next_slow_time()
        self._delay_seconds = MIN_PROBE_SECONDS
        self._scope = trio.CancelScope()
        self._is_ready = False
        self._failure: StepFailure | None = None

    async def wait(self) -> bool:
        """Return whether a probe has succeeded in time, once all of them have stopped. Raises StepFailure."""
        with trio.move_on_after(self._service.ready_timeout_ms / 1000), self._scope:
            async with trio.open_nursery() as nursery:
                if self._service.ready_overlap:
                    nursery.start_soon(self._probe_with_limits)
                while True:
                    await self._probe_once()
                    self._slow_at = self._next_slow_time()
        if self._failure is not None and not self._is_ready:
            raise self._failure
        return self._is_ready

    def _next_slow_time(self) -> float:
        """Return when a probe that starts now has used half of the remaining time, and a quarter of the limit."""
        now = trio.current_time()
        remaining_seconds = self._started_at + self._limit_seconds - now
        return now + max(remaining_seconds / 2, self._limit_seconds / 4)

    async def _probe_with_limits(self) -> None:
        """Probe while the other probe is slow. The limit doubles whenever it expires."""
        limit_seconds = min(PROBE_LIMIT_SECONDS, self._limit_seconds / 4)
        is_logged = False
        while True:
            await trio.sleep_until(self._slow_at)
            if trio.current_time() < self._slow_at:  # That probe has finished in time.
                continue
            if not is_logged:
                is_logged = True
                self._log.note(
                    f"`ready` of the service `{self._service.name}` may be stuck, so a second copy runs next to it; "
                    "if that is unsafe, set `ready_overlap = false`"
                )
            with trio.move_on_after(limit_seconds) as limit:
                await self._probe_once()
            if limit.cancelled_caught:
                limit_seconds *= 2

    async def _probe_once(self) -> None:
        """Run a probe, and end the wait if it succeeds. Otherwise pause before the next."""
        try:
            status, output = await self._probe()
        except StepFailure as error:  # The nursery would wrap it in an exception group.
            self._failure = error
            self._scope.cancel()
        else:
            if status == 0:
                self._is_ready = True
                self._scope.cancel()
            else:
                self.report = f"`ready` {_describe_exit(status)}\n{output}".rstrip()
        await trio.sleep(self._delay_seconds)
        self._delay_seconds = min(2 * self._delay_seconds, MAX_PROBE_SECONDS)


class _ServiceGroup:
    """The running services of one attempt. Closing `cleanup` stops them in reverse order."""

    def __init__(self, attempt: RunningAttempt, command: PreparedCommand, cleanup: AsyncExitStack) -> None:
        self._attempt = attempt
        self._command = command
        self._cleanup = cleanup
        self._processes: dict[str, SupervisedProcess] = {}
        self._outputs: dict[str, _ServiceOutput] = {}
        self._exited: list[str] = []  # the services that have exited on their own, in that order
        self._has_command_started = False

    async def run(self, services: Sequence[StepService], on_output: OutputCallback) -> int:
        """Start the services, run the command, and return its exit status. Raises StepFailure."""
        failure: StepFailure | None = None
        async with trio.open_nursery() as nursery:
            try:
                for service in services:
                    await self._start(service)
                    nursery.start_soon(self._watch, service.name, nursery.cancel_scope)
                    await self._wait_until_ready(service)
                    await self._notice_exits()
                self._has_command_started = True
                status = await run_process(self._attempt, self._command, on_output)
                if status != 0:
                    await trio.sleep(EXIT_DELAY_SECONDS)
                await self._notice_exits()
            except StepFailure as error:  # The nursery would wrap it in an exception group.
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure
        if self._exited:
            raise await self._exit_failure(self._exited[0])
        return status

    async def _spawn(self, script: str, on_output: OutputCallback) -> SupervisedProcess:
        await trio.lowlevel.checkpoint_if_cancelled()
        command = replace(self._command, argv=[*default_shell(), script], stdin=None)
        return await start_process(self._attempt, command, on_output)

    async def _start(self, service: StepService) -> None:
        output = _ServiceOutput(self._attempt, service.name)
        self._outputs[service.name] = output
        self._processes[service.name] = await self._spawn(service.command, output.feed)
        self._cleanup.push_async_callback(self._stop, service.name)

    async def _stop(self, name: str) -> None:
        process = self._processes[name]
        await stop_process(self._attempt, process)
        await kill_strays(process.tag)  # They could still write to the directory.
        self._outputs[name].finish()

    async def _watch(self, name: str, scope: trio.CancelScope) -> None:
        await self._processes[name].finished.wait()
        self._exited.append(name)
        scope.cancel()

    async def _notice_exits(self) -> None:
        """Wait for `_watch` to cancel the caller if a service has exited. The supervisor first drains its output."""
        for process in self._processes.values():
            if process.pid is not None and is_exiting(process.pid):
                # The wait is bounded, since a process also looks dead after only its main thread has ended.
                await trio.sleep(CLOSE_SECONDS)
        await trio.lowlevel.checkpoint_if_cancelled()

    async def _wait_until_ready(self, service: StepService) -> None:
        readiness = _Readiness(self._attempt, service, partial(self._probe, service))
        try:
            if await readiness.wait():
                return
        except* trio.Cancelled:
            if self._exited:
                raise
            # The step's own timeout may expire first, and its error does not mention the service.
            report = readiness.report
            if redactor := self._attempt.redactor:
                report = redactor.excerpt(report)
            self._attempt.log.note(f"stopped while waiting for the service `{service.name}`: {report}")
            raise
        title = f"the service `{service.name}` was not ready after {render_seconds(service.ready_timeout_ms)}"
        detail = f"{self._outputs[service.name].tail.text()}\n{readiness.report}"
        raise StepFailure(SERVICE_UNREADY, title, detail.lstrip("\n"))

    async def _probe(self, service: StepService) -> tuple[int, str]:
        """Run `ready` once, and return its exit status and the end of its output."""
        tail = Tail()
        process = await self._spawn(service.ready, lambda _stream, data: tail.feed(data))
        status = await wait_for_exit(self._attempt, process)
        return status, tail.text()

    async def _exit_failure(self, name: str) -> StepFailure:
        process = self._processes[name]
        status = await wait_for_exit(self._attempt, process)
        # Servers handle SIGTERM, so any status may be the result of a shutdown.
        if await process.was_signalled(SIGNAL_DELAY_SECONDS):
            return AttemptLost("lost_member", f"the service `{name}` was interrupted by a shutdown")
        title = f"the service `{name}` {_describe_exit(status)}"
        hint = "; a service must keep running in the foreground" if status == 0 else ""
        detail = self._outputs[name].tail.text()
        if self._has_command_started:
            return StepFailure(SERVICE_EXITED, f"{title} while the command ran{hint}", detail)
        return StepFailure(SERVICE_UNREADY, f"{title} before the command started{hint}", detail)


def _describe_exit(status: int) -> str:
    return f"exited with {status}" if status >= 0 else f"was killed by {signal_name(-status)}"
