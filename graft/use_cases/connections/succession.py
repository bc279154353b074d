"""The replacement of a daemon of an older Graft, which cannot serve the newer worker of an app.

The worker spawns a *successor*: a daemon that first has the old one retire. SIGTERM alone would cancel the steps that
older workers are running. But a daemon with workers watches its lock file, and once that no longer names it, lets their
steps finish and exits. Those workers then attach to the successor.

Older processes compete for the directory. They cannot spawn a daemon while the successor is starting, and whereas they
poll the directory's lock, the successor waits for it in the kernel.
"""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import trio

from graft.errors import GraftError, Unreachable, UsageError
from graft.namespaces import namespace_of
from graft.service.queries.history import RunReader, open_history
from graft.storage.lock import LOCK, LockOwner, disown, read_lock_owner, reserve_lock
from graft.use_cases.connections.connection import Notify, read_daemon_log, spawn_daemon
from graft.use_cases.connections.data_directory import owner_command
from graft.use_cases.connections.stored_runs import open_owner
from graft.version import __version__

SUCCESSOR: Final = "successor"
"""The `COMMAND` of such a daemon (`graft.use_cases.connections.daemon`)."""

POLL_SECONDS: Final = 0.25
FLUSH_SECONDS: Final = 10.0  # for the stored state to catch up with the old daemon's log
MAX_NAMED: Final = 3  # runs and flows in an error


async def replace_older_daemon(data: Path, notify: Notify) -> bool:
    """Spawn a successor if an older daemon owns `data`, and wait until that has stopped. Return whether there was one.

    Raises UsageError if the successor fails, or refuses because work would be lost.
    """
    if await _older_daemon(data) is None:
        return False
    notify(f"replacing the daemon of {data}, which runs an older Graft, once its running steps have finished")
    successor = None
    while await _older_daemon(data) is not None:
        if successor is not None and successor.poll() is not None:
            reason = (read_daemon_log(data) or "").removeprefix("error: ")
            raise UsageError(f"the daemon of {data} runs an older Graft, and could not be replaced", hint=reason)
        successor = successor or spawn_daemon(data, SUCCESSOR)
        await trio.sleep(POLL_SECONDS)
    return True


async def retire_older_daemon(data: Path) -> None:
    """Have an older daemon exit, and reserve its lock for this process. Raises UsageError if work would be lost."""
    daemon = await _older_daemon(data)
    if daemon is None:
        return
    with open_history(data, FLUSH_SECONDS) as history:
        _check_only_apps(history, daemon)
        namespaces = {namespace_of(app.name) for app in history.app_views()}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_stop, data, daemon, namespaces)
        await trio.to_thread.run_sync(partial(reserve_lock, data / LOCK), abandon_on_cancel=True)
        nursery.cancel_scope.cancel()


async def _older_daemon(data: Path) -> LockOwner | None:
    """Return the owner of `data` if it is a daemon of an older release."""
    while _is_daemon(owner_command(os.fspath(data))):
        daemon = read_lock_owner(data / LOCK)
        with suppress(Unreachable):  # It is starting, stopping or busy.
            async with open_owner(data) as client:
                version = (await client.status()).graft_version
            return daemon if _numbers(version) < _numbers(__version__) else None
        await trio.sleep(POLL_SECONDS)
    return None


def _is_daemon(command: list[str]) -> bool:
    return command[:1] == ["daemon"] or "--detach" in command


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:3]]


def _check_only_apps(history: RunReader, daemon: LockOwner) -> None:
    """Raise UsageError if a daemon has work outside apps. Its environment exists only in that process."""
    deployments = history.deployments()
    flows = history.scheduled_flows()
    flows |= {deployment.name for deployment in deployments if deployment.trigger_count}
    flows -= {deployment.name for deployment in deployments if deployment.app}
    work = [f"the run {run.run_id}" for run in history.live_runs(app="") if not (run.paused or run.waiting)]
    work += [f"the schedules or triggers of {flow}" for flow in sorted(flows)]
    if work:
        raise UsageError(
            f"it has work outside apps, such as {', '.join(work[:MAX_NAMED])}",
            hint=f"let that finish, or stop the older workers and then {daemon.describe()}; afterwards, "
            "`graft resume` continues its runs, and repeating a `--detach` command gives schedules your environment",
        )


async def _stop(data: Path, daemon: LockOwner, namespaces: Collection[str]) -> None:
    disown(data / LOCK, daemon)
    # Without workers it does not watch its lock file, but then it has no steps to lose either.
    while await _may_have_workers(data, namespaces):  # noqa: ASYNC110 - it is another process
        await trio.sleep(POLL_SECONDS)
    if daemon.is_alive():
        with suppress(OSError):
            os.kill(daemon.pid, signal.SIGTERM)


async def _may_have_workers(data: Path, namespaces: Collection[str]) -> bool:
    try:
        for namespace in namespaces:
            async with open_owner(data, namespace) as client:
                if await client.workers():
                    return True
    except GraftError:
        return True
    return False
