"""The background process that `graft COMMAND --detach`, or the worker of an app, starts.

Its command line is `python -m graft.use_cases.connections.daemon DIRECTORY LOCK COMMAND`. LOCK is an inherited file
descriptor whose lock prevents other commands from spawning a second daemon during start-up.
"""

from __future__ import annotations

import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from graft.api import exit_codes
from graft.engine.commands import PauseRun
from graft.errors import GraftError, StoreHeld
from graft.member.embedded.engine import Embedded
from graft.member.embedded.socket_calls import SocketCalls
from graft.namespaces import DEFAULT_NAMESPACE
from graft.plan.apps import split_app_base
from graft.statuses import INTERRUPTED
from graft.storage.lock import LOCK, SOCKET_NAME, read_lock_owner
from graft.use_cases.connections.connection import (
    POLL_SECONDS,
    cancel_on_interrupt,
    hand_over_workers,
    open_as_owner,
    open_owner_service,
    run_in_loop,
)
from graft.use_cases.connections.installation import has_installation_changed
from graft.use_cases.connections.interrupts import Interrupts
from graft.use_cases.connections.location import Location
from graft.use_cases.connections.succession import SUCCESSOR, retire_older_daemon
from graft.worker.hosts.caller import CallerEnvironment

IDLE_SECONDS: Final = 5.0
ATTACHED_POLL_SECONDS: Final = 1.0
DRAIN_SECONDS: Final = 30.0  # after a signal; workers bring longer steps to the next daemon


def _log(text: str) -> None:
    with suppress(OSError):  # a full disk must not stop the daemon
        print(text, file=sys.stderr, flush=True)


async def _serve(data: Path, lock: int, interrupts: Interrupts, command: str) -> int:
    """Own `data` until there have been no runs, callers, workers or active schedules for `IDLE_SECONDS`."""
    if command == SUCCESSOR:
        await retire_older_daemon(data)
    environment = CallerEnvironment.capture()
    location = Location(os.fspath(data), namespace=DEFAULT_NAMESPACE)
    async with (
        open_as_owner(data, environment, _log) as (engine, calls),
        open_owner_service(engine, location, environment, _log),
    ):
        if command == "schedule add" and engine.environments is not None:
            engine.environments.server_environment = environment
        if not (data / SOCKET_NAME).is_socket():  # some file systems do not support sockets
            raise GraftError("the background process cannot run without a socket in the data directory")
        os.close(lock)
        engine.host.start_schedules()
        with trio.CancelScope() as serving:
            cancel_on_interrupt(serving, interrupts)
            await _wait_until_unused(data, engine, calls)
            await hand_over_workers(engine, interrupts, _log)
        if interrupts.count == 1:
            await _drain(engine, interrupts)
    if interrupts.count:
        raise interrupts.error()
    return exit_codes.SUCCEEDED


async def _wait_until_unused(data: Path, engine: Embedded, calls: SocketCalls) -> None:
    idle_since = time.monotonic()
    while time.monotonic() - idle_since < IDLE_SECONDS or not await engine.try_drain(engine.active_runs):
        has_workers = bool(engine.apps.describe())
        if has_workers and _is_obsolete(data):
            return
        await trio.sleep(ATTACHED_POLL_SECONDS if has_workers else POLL_SECONDS)
        if calls.active or engine.active_runs() or engine.has_schedules() or engine.active_hooks():
            idle_since = time.monotonic()


async def _drain(engine: Embedded, interrupts: Interrupts) -> None:
    """Start no more steps, and wait for those that workers are running. A second signal ends the wait.

    A service manager signals the daemon together with the worker that has started it, and that worker is now draining.
    """
    if not any(worker.running for worker in engine.apps.describe()):
        return
    host = engine.host
    host.attempts.is_stopping = True
    # The next owner would interrupt these runs anyway. A step that they started now would be cut off.
    for run in list(host.engine.state.live_runs()):
        if not (run.paused or run.caller or split_app_base(run.base)):
            host.submitter.submit(PauseRun(run.no, INTERRUPTED, 0, **host.stamp()))
    with trio.move_on_after(DRAIN_SECONDS):
        await hand_over_workers(engine, interrupts, _log)


def _is_obsolete(data: Path) -> bool:
    """Return whether the directory or this installation of Graft was deleted or replaced, or a successor waits."""
    owner = read_lock_owner(data / LOCK)
    return owner is None or owner.pid != os.getpid() or has_installation_changed()


def main() -> int:
    data, lock, command = Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
    is_for_app = command in ("worker", SUCCESSOR)
    # These are recorded in the lock file, where other processes read them.
    sys.argv[:] = ["graft", "daemon" if is_for_app else f"{command} --detach"]
    if is_for_app:
        os.chdir(data)  # The next release may delete the app's directory.
    os.set_inheritable(lock, False)
    try:
        with Interrupts() as interrupts:
            return run_in_loop(lambda: _serve(data, lock, interrupts, command), interrupts)
    except KeyboardInterrupt:
        _log("interrupted")
        return exit_codes.INTERRUPTED
    except GraftError as error:
        if isinstance(error, StoreHeld):
            # Losing the race is fine, unless the owner is on another machine or only an orphan still holds its lock.
            owner = read_lock_owner(data / LOCK)
            if owner is None or owner.closed_at is not None or owner.is_alive():
                return exit_codes.SUCCEEDED
        _log("\n  ".join([f"error: {error.message}", *(error.hint or "").splitlines()]))
        return error.exit_code


if __name__ == "__main__":
    sys.exit(main())
