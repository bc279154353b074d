"""Connection to the service for a location: in this process, in the data directory's owner, or on a cluster.

One process owns a data directory at a time, and others call it through its socket. If the owner exits, a waiting caller
takes over and repeats its requests, which must therefore be idempotent. Before it exits, an owner waits for the runs
that other processes submitted, for a limited time for hooks, and for the steps that the workers of apps are running. It
does not wait for the runs that its own flows have started (`graft.use_cases.cooperation.departure`).
"""

from __future__ import annotations

import atexit
import fcntl
import gc
import math
import os
import secrets
import subprocess
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import lru_cache, partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

import trio
from attrs import evolve
from msgspec.structs import replace

from graft.api import exit_codes
from graft.api.operations import Operation, Resume, operation_name
from graft.api.protocol import Service
from graft.api.starts import Start, StartOutcome, new_run_id
from graft.errors import GraftError, StorageError, StoreHeld, UnknownRun, Unreachable
from graft.ids import HOOK_MARK
from graft.member.embedded.engine import Embedded, open_embedded
from graft.member.embedded.socket import open_socket
from graft.member.embedded.socket_calls import SocketCalls
from graft.namespaces import namespace_of, unqualified
from graft.plan.apps import split_app_base
from graft.plan.calls import is_async
from graft.platform.launcher import start_python
from graft.platform.processes import signal_name
from graft.platform.system import tune_memory, user_name
from graft.security.keys import awaits_encryption
from graft.service.local import LocalService
from graft.statuses import INTERRUPTED
from graft.storage.failures import translate
from graft.storage.lock import LOCK, SOCKET_NAME, held_by, read_lock_owner
from graft.storage.owner_socket import has_socket, short_path
from graft.use_cases.connections.data_directory import has_owner
from graft.use_cases.connections.interrupts import Interrupts
from graft.use_cases.connections.location import Location
from graft.use_cases.cooperation.departure import Departure
from graft.use_cases.cooperation.resumer import PeerResumer
from graft.use_cases.run_environment.checks import EnvironmentChecks
from graft.worker.hosts.caller import CallerEnvironment
from graft.worker.logs.descriptors import private_streams

if TYPE_CHECKING:
    from graft.api.membership import FailoverProgress
    from graft.api.runs import RunView
    from graft.client import Client
    from graft.engine.records import Run

OWNER_NOTICE_SECONDS: Final = 3.0  # before reporting that the owner is unreachable
RETRY_SECONDS: Final = 0.05
POLL_SECONDS: Final = 0.1
HOOK_SECONDS: Final = 30.0  # before leaving unfinished hooks to the next owner
HOOK_NOTICE_SECONDS: Final = 0.5  # before reporting the wait for hooks
RECENT_RUNS: Final = 50  # searched for failed hooks
HOOK_FAILURES: Final = ("failed", "timed_out")
LINGER_SECONDS: Final = 0.2  # lets other processes fetch the results of their runs
WATCH_BATCH_SECONDS: Final = 0.05
HOOK_CONTINUES: Final = "`graft resume` waits for it, and it continues alongside any later run in the same environment"
START_SECONDS: Final = 30.0  # for an owner to start up or shut down
MAX_PEER_CHECKS: Final = 8  # environments whose warnings are remembered, so that each is given once
DAEMON_ATTEMPTS: Final = 3  # a daemon may be killed, or run out of memory briefly
LOG: Final = "holder.log"  # the daemon's stderr, in the data directory
BASIC_ENVIRONMENT: Final = (
    "scheduled runs get only a basic environment (PATH, HOME, …) from the background process of `graft run --detach`; "
    "`graft schedule add FLOW --detach` gives them yours"
)

Body = Callable[[Service], Awaitable[int]]
Notify = Callable[[str], None]
"""A callback that shows a status message or a warning to the user."""


class OwnerService(LocalService):
    """The service of a process that owns the data directory. It binds runs to this process's environment."""

    def __init__(self, engine: Embedded, location: Location, caller: CallerEnvironment, notify: Notify) -> None:
        super().__init__(
            engine, user=user_name(), namespace=location.namespace, watch_batch_seconds=WATCH_BATCH_SECONDS
        )
        assert engine.environments is not None, "the engine was opened with the caller's environment"
        self._host, self._environments, self._caller = engine.host, engine.environments, caller
        self._checks = EnvironmentChecks(self, location, caller, notify)
        self._location = location
        self._notify = notify
        self._peer_checks = lru_cache(MAX_PEER_CHECKS)(self._checks_for)
        self.departure = Departure(engine)
        self.resumer = PeerResumer(engine.host, engine.environments, self._resume_peer, notify)

    def _checks_for(self, namespace: str, caller: CallerEnvironment) -> EnvironmentChecks:
        if namespace == self.namespace and caller.pid == self._caller.pid:
            return self._checks
        location = Location(self._location.data, namespace=namespace)
        return EnvironmentChecks(self.for_caller(self._user, self._roles, namespace), location, caller, self._notify)

    async def _resume_peer(self, run: Run, caller: CallerEnvironment) -> None:
        """Resume a run as a command with the environment `caller` would."""
        async with (
            self._peer_checks(namespace_of(run.id), caller).around(Resume(unqualified(run.id))) as environment,
            self._environments.request("resume", run.id, environment),
        ):
            # Another caller may have resumed it meanwhile, and a user's pause must stay.
            if run.paused == INTERRUPTED:
                await self._runs.resume(run.id)
        if caller.pid == self._caller.pid:
            self.departure.add(run, is_addressed=False)

    def _add_to_departure(self, run_id: str) -> None:
        if (run := self._host.view.run_by_id(self._stored(run_id))) is not None:
            self.departure.add(run, is_addressed=True)

    async def leave_started_runs(self, notify: Notify) -> None:
        """Interrupt the runs that this process does not stay for, as gently as possible."""
        await self.resumer.flush()
        for run in self.departure.runs():
            # Cancelling an `arun` cancels its run, which needs an environment for its cleanup.
            if run.status == "cancelling" and run.paused == INTERRUPTED:
                with suppress(GraftError):
                    await self._resume_peer(run, self._caller)
        await self.departure.settle(notify)

    def has_run_own_steps(self) -> bool:
        """Return whether any step has run elsewhere than on the worker of an app."""
        return self._host.has_run_own_steps

    def has_app_steps(self) -> bool:
        """Return whether the worker of an app is running a step for this process."""
        return any(worker.running for worker in self._host.attached_workers())

    async def submit_start(self, start: Start, plan_hash: str | None = None) -> StartOutcome:
        if split_app_base(str(start.base)) is not None:  # Its steps have the environment of the app's workers.
            return await super().submit_start(start, plan_hash)
        # The environment is bound by id, before the run exists, since its first step can start at once.
        run_id = start.run_id or new_run_id(start.plan.name, self._now(), secrets.randbits(20))
        async with self._environments.request("start", self._stored(run_id), self._caller):
            outcome = await super().submit_start(evolve(start, run_id=run_id), plan_hash)
        if any(map(is_async, start.plan.blocks)):
            self._add_to_departure(outcome.run_id)
        return outcome

    async def submit(self, operation: Operation) -> None:
        async with (
            self._checks.around(operation) as caller,
            self._environments.request(operation_name(operation), self._stored(operation.run_id), caller),
        ):
            await super().submit(operation)
        self._add_to_departure(operation.run_id)

    async def backfill_schedule(
        self, name: str, times: Sequence[int], parallel: int = 1, no_triggers: bool = False
    ) -> Sequence[str]:
        self._environments.bind_backfill_nowait(self._stored(name), times, self._caller)
        run_ids = await super().backfill_schedule(name, times, parallel, no_triggers)
        for run_id in run_ids:
            self._add_to_departure(run_id)
        return run_ids

    async def trigger_schedule(self, name: str, run_id: str | None = None) -> str:
        run_id = run_id or new_run_id(name.partition(":")[0], self._now(), secrets.randbits(20))
        async with self._environments.request("start", self._stored(run_id), self._caller):
            run_id = await super().trigger_schedule(name, run_id)
        self._add_to_departure(run_id)
        return run_id

    async def resume_firings(self) -> FailoverProgress:
        from graft.service.failover import resume_firings

        return await resume_firings(self._host)


@asynccontextmanager
async def open_owner_service(
    engine: Embedded, location: Location, caller: CallerEnvironment, notify: Notify
) -> AsyncIterator[OwnerService]:
    """Open the owner's service. Until the block exits, it resumes the interrupted runs that live flows need."""
    service = OwnerService(engine, location, caller, notify)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(service.resumer.run)  # noqa: ASYNC113 - it is already observing
        yield service
        nursery.cancel_scope.cancel()


def run_in_loop(main: Callable[[], Awaitable[int]], interrupts: Interrupts) -> int:
    """Run `main` under Trio. Until it installs its own listener, Ctrl-C cancels it and leaves its runs resumable."""

    async def guarded() -> int:
        with trio.CancelScope() as scope:
            cancel_on_interrupt(scope, interrupts)
            return await main()
        raise interrupts.error()

    tune_memory()
    atexit.unregister(gc.freeze)  # a step may leave a file open that only the garbage collector flushes
    with private_streams():
        return trio.run(guarded)


def cancel_on_interrupt(scope: trio.CancelScope, interrupts: Interrupts) -> None:
    cancel = partial(trio.lowlevel.current_trio_token().run_sync_soon, scope.cancel)
    interrupts.listen(cancel, cancel)


async def with_service(
    location: Location, interrupts: Interrupts, notify: Notify, body: Body, *, ephemeral: bool = False
) -> int:
    """Call `body` with the service, and return its exit code. If the owner exits meanwhile, `body` is called again."""
    if location.is_remote:
        return await _with_server(location, body)
    if ephemeral:
        return await _with_ephemeral(location, interrupts, notify, body)

    data = Path(location.data)
    caller = replace(CallerEnvironment.capture(), overlaps_runs=location.overlaps_runs)
    waiting_since: float | None = None
    has_notified = False
    # Both tries fail while the owner is starting or exiting: it holds the lock, but is not listening.
    while True:
        try:
            async with (
                open_as_owner(data, caller, notify) as (engine, calls),
                open_owner_service(engine, location, caller, notify) as service,
            ):
                # A default, because a run's first step may block the event loop before `body` sets its own.
                interrupts.exit_text = f"stopped; run `graft resume{location.flags}` to continue\n"
                opened_at = engine.host.engine.state.meta.clock
                code = await body(service)

                # The engine stops with this process, and other commands, hooks and workers may still depend on it.
                if code != exit_codes.INTERRUPTED:
                    await _wait_until_idle(engine, calls, service, interrupts, notify)
                    await _report_recent_hooks(service, opened_at, notify)
                for text in service.departure.describe(location.flags):
                    notify(text)
                if interrupts.count < 2:  # A second Ctrl-C exits at once.
                    await hand_over_workers(engine, interrupts, notify)
                return code
        except StoreHeld as error:
            held = error

        tried_at = trio.current_time()
        try:
            async with _connect_to_owner(location, caller, notify) as client:
                return await body(client)
        except Unreachable as error:
            if error.sent:
                notify("lost the connection to the process that owns the data directory")
            now = trio.current_time()
            # The time for which an owner served this command does not count against the next owner.
            was_served = error.sent and now - tried_at > OWNER_NOTICE_SECONDS
            if waiting_since is None or was_served:
                waiting_since = now
                has_notified = False
            if now > waiting_since + START_SECONDS:
                raise _unresponsive_error(held) from None
            if now > waiting_since + OWNER_NOTICE_SECONDS and not has_notified:
                notify(f"{held.message}, which is not responding yet; waiting for it")
                has_notified = True
            await trio.sleep(RETRY_SECONDS)


async def _with_ephemeral(location: Location, interrupts: Interrupts, notify: Notify, body: Body) -> int:
    """Call `body` with an engine in memory. No other process can use it, or finish what it leaves."""
    async with open_embedded(Path(location.data), ephemeral=True, notify=notify) as engine:
        service = LocalService(
            engine, user=user_name(), namespace=location.namespace, watch_batch_seconds=WATCH_BATCH_SECONDS
        )
        code = await body(service)
        if code != exit_codes.INTERRUPTED:
            await _leave_ephemeral_runs(engine, interrupts, notify)
            await _wait_for_hooks(engine, interrupts, notify, "it is lost because the run is ephemeral")
            await _report_recent_hooks(service, 0, notify)
        return code


async def _with_server(location: Location, body: Body) -> int:
    from graft.use_cases.connections.server_client import ServerClient

    async with ServerClient(location) as client:
        return await body(client)


def _unresponsive_error(held: StoreHeld) -> StoreHeld:
    return StoreHeld(held.message + ", which is not responding", pid=held.pid, hint=held.hint)


@asynccontextmanager
async def open_as_owner(
    data: Path, caller: CallerEnvironment, notify: Notify
) -> AsyncIterator[tuple[Embedded, SocketCalls]]:
    async with open_embedded(data, notify=notify, caller=caller) as engine, open_socket(engine, data, notify) as calls:
        yield engine, calls


@asynccontextmanager
async def _connect_to_owner(
    location: Location, caller: CallerEnvironment, notify: Notify, *, for_schedules: bool = False
) -> AsyncIterator[Client]:
    """Connect to the owner of the data directory. Raises Unreachable if there is no socket."""
    data = Path(location.data)
    if not has_socket(data):  # checked first, to avoid importing gRPC
        raise Unreachable(f"{data} has no socket", address=f"unix:{data / SOCKET_NAME}", sent=False)
    from graft.use_cases.run_environment.clients import SocketClient

    with short_path(data) as path:
        async with SocketClient(path, location, caller, notify, for_schedules=for_schedules) as client:
            if awaits_encryption(data) and not (await client.key_status()).master_key:
                raise StorageError(
                    f"a master key is set, but {data} is in use by a process that does not encrypt it",
                    hint="stop that process or let it finish; the next run then encrypts the directory",
                )
            yield client


async def _leave_ephemeral_runs(engine: Embedded, interrupts: Interrupts, notify: Notify) -> None:
    departure = Departure(engine)
    for run in engine.host.engine.state.live_runs():
        if run.origin:
            departure.add(run, is_addressed=False)
    with trio.CancelScope() as scope:
        cancel_on_interrupt(scope, interrupts)
        await departure.settle(notify)
    for text in departure.describe(None):
        notify(f"warning: {text}")


def _other_runs(engine: Embedded, departure: Departure) -> list[str]:
    """Return the active runs that the owner stays for."""
    left = {run.id for run in departure.runs()}
    return [run_id for run_id in engine.active_runs() if run_id not in left]


async def _wait_until_idle(
    engine: Embedded, calls: SocketCalls, service: OwnerService, interrupts: Interrupts, notify: Notify
) -> None:
    """Wait for the runs of other commands and for hooks, until there are none or Ctrl-C is pressed."""
    before = interrupts.count
    while True:
        await _wait_for_other_runs(engine, calls, service.departure, interrupts, notify)
        with trio.CancelScope() as scope:
            cancel_on_interrupt(scope, interrupts)
            await service.leave_started_runs(notify)
        await _wait_for_hooks(engine, interrupts, notify, HOOK_CONTINUES)
        if interrupts.count > before or not calls.total:
            return
        if await engine.try_drain(partial(_other_runs, engine, service.departure)):  # more runs may have arrived
            return


async def _wait_for_other_runs(
    engine: Embedded, calls: SocketCalls, departure: Departure, interrupts: Interrupts, notify: Notify
) -> None:
    """Wait for the runs of other commands. Ctrl-C leaves them interrupted."""
    if not calls.total:
        return
    with trio.CancelScope() as scope:
        cancel_on_interrupt(scope, interrupts)
        has_notified = False
        while busy := _other_runs(engine, departure):
            if not has_notified:
                has_notified = True
                names = ", ".join(busy[:3]) + (", …" if len(busy) > 3 else "")
                notify(f"waiting for other runs in this process: {names} (Ctrl-C leaves them to `graft resume`)")
            await trio.sleep(POLL_SECONDS)
        await trio.sleep(LINGER_SECONDS)


async def hand_over_workers(engine: Embedded, interrupts: Interrupts, notify: Notify) -> None:
    """Let the workers of apps finish their steps, and give them no more. They start a daemon once this has exited."""
    engine.apps.hand_over()
    if not engine.apps.describe():
        return
    notice_at = trio.current_time() + HOOK_NOTICE_SECONDS
    with trio.CancelScope() as scope:
        cancel_on_interrupt(scope, interrupts)
        while busy := sorted({worker.app for worker in engine.apps.describe() if worker.running}):
            if trio.current_time() > notice_at:
                notice_at = math.inf
                notify(f"waiting for the running steps of the app {', '.join(busy)} (Ctrl-C restarts them instead)")
            await trio.sleep(POLL_SECONDS)


async def _wait_for_hooks(engine: Embedded, interrupts: Interrupts, notify: Notify, consequence: str) -> None:
    """Wait a limited time for hooks, skipping those whose next retry is too late. They do not affect the exit code."""
    await engine.anomalies.flush()
    if not engine.active_hooks():
        return
    started_at = trio.current_time()
    with trio.move_on_after(HOOK_SECONDS) as scope:
        cancel_on_interrupt(scope, interrupts)
        has_notified = False
        while pending := engine.active_hooks(scope.deadline - trio.current_time()):
            if not has_notified and trio.current_time() > started_at + HOOK_NOTICE_SECONDS:
                has_notified = True
                notify(f"waiting for the hook {', '.join(pending[:3])} (Ctrl-C to skip)")
            await trio.sleep(POLL_SECONDS)
    for hook in engine.active_hooks():
        notify(f"the hook {hook} has not finished: {consequence}")


async def _report_recent_hooks(service: Service, since: int, notify: Notify) -> None:
    """Report the hooks that failed after the Unix time `since`, in ms."""
    for run in reversed(await service.list(RECENT_RUNS, hooks=True)):
        if HOOK_MARK in run.run_id and run.status in HOOK_FAILURES and (run.ended_at or 0) > since:
            with suppress(UnknownRun):  # removed in the meantime
                notify(_describe_failed_hook(await service.get(run.run_id)))


def _describe_failed_hook(hook: RunView) -> str:
    return f"warning: the hook {hook.run_id} failed: {hook.error.title if hook.error else hook.reason}"


async def wait_for_remote_hooks(
    service: Service, run_id: str, since: int, interrupts: Interrupts, notify: Notify
) -> None:
    """Wait a limited time for a run's hooks in another process, and report those that failed after `since`."""
    hooks: list[RunView] = []
    notice_at = trio.current_time() + HOOK_NOTICE_SECONDS
    with suppress(GraftError), trio.move_on_after(HOOK_SECONDS) as scope:  # the run's outcome is already known
        cancel_on_interrupt(scope, interrupts)
        ids = [hook.run_id for hook in (await service.get(run_id)).hooks if (hook.ended_at or math.inf) > since]
        while True:
            hooks = [await service.get(hook_id) for hook_id in ids]
            busy = [hook.run_id for hook in hooks if hook.condition == "running" and "backing_off" not in hook.counts]
            if not busy:
                break
            if trio.current_time() > notice_at:
                notice_at = math.inf
                notify(f"waiting for the hook {', '.join(busy[:3])} (Ctrl-C to skip)")
            await trio.sleep(POLL_SECONDS)
    for hook in hooks:
        if hook.status in HOOK_FAILURES:
            notify(_describe_failed_hook(hook))
        elif hook.ended_at is None:
            notify(f"the hook {hook.run_id} has not finished: `graft show {hook.run_id}` has its status")


# Daemons


async def with_detached(
    location: Location, notify: Notify, body: Body, *, for_schedules: bool = False, for_app: bool = False
) -> int:
    """Call `body` with a service in another process, spawning a daemon if the data directory has no owner.

    As with `with_service`, `body` may be called again. If several commands race, one spawns the daemon and the others
    wait without a deadline, since start-up can take minutes on a busy machine.

    With `for_schedules`, scheduled runs get this process's environment. `for_app` is for the worker of an app.
    """
    if location.is_remote:
        return await _with_server(location, body)
    data = Path(location.data)
    caller = CallerEnvironment.capture()
    child: subprocess.Popen[bytes] | None = None
    started_at = free_at = trio.current_time()
    has_notified = False
    failures = 0
    while True:
        try:
            async with _connect_to_owner(location, caller, notify, for_schedules=for_schedules) as client:
                if child is not None and not (for_schedules or for_app):
                    from graft.api.deployments import ScheduleQuery  # lazy: `graft run` does not need it

                    if await client.schedules("", ScheduleQuery(limit=1)):
                        notify(BASIC_ENVIRONMENT)
                return await body(client)
        except Unreachable:
            # The deadline moves while the directory has no owner, so it limits only an owner that does not respond.
            if trio.current_time() > free_at + START_SECONDS:
                raise _unresponsive_error(held_by(data, read_lock_owner(data / LOCK))) from None

        # A daemon that exits with 0 has not failed, and is spawned again if the directory still has no owner.
        if child is not None and (status := child.poll()) is not None:
            child = None
            failures += bool(status)
            if failures == DAEMON_ATTEMPTS:
                reason = read_daemon_log(data) or (f"it was killed by {signal_name(-status)}" if status < 0 else None)
                raise GraftError(f"could not start a background process for {data}", hint=reason)
        if not has_owner(location.data):
            free_at = trio.current_time()
            child = child or spawn_daemon(data, "worker" if for_app else "schedule add" if for_schedules else "run")
        if not has_notified and trio.current_time() > started_at + OWNER_NOTICE_SECONDS:
            has_notified = True
            notify(f"waiting for the background process of {data}")
        await trio.sleep(RETRY_SECONDS)


def spawn_daemon(data: Path, command: str) -> subprocess.Popen[bytes] | None:
    """Spawn a daemon, or return None if another is starting. The daemon holds the lock until it is listening."""
    with _open_log(data) as lock, _open_log(data) as log:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return None
        log.truncate(0)
        arguments = [os.fspath(data.absolute()), str(lock.fileno()), command]
        child = start_python(
            "-m",
            "graft.use_cases.connections.daemon",
            *arguments,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=log,
            pass_fds=(lock.fileno(),),
            start_new_session=True,
        )
    threading.Thread(target=child.wait, daemon=True).start()  # `graft ui` outlives its daemons, and must reap them
    return child


def _open_log(data: Path) -> IO[bytes]:
    """Open the daemon's log, creating the directory if necessary. Raises StorageError."""
    try:
        data.mkdir(mode=0o700, parents=True, exist_ok=True)
        return open(data / LOG, "ab", opener=partial(os.open, mode=0o600))
    except OSError as error:
        raise translate(error, data) from error


def read_daemon_log(data: Path) -> str | None:
    try:
        return (data / LOG).read_text(errors="replace").strip() or None
    except OSError:
        return None
