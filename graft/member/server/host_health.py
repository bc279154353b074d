"""Detection of a member that cannot run steps because its worker hosts do not start.

Only the hosts with the member's configured user and environment count. Those of a flow or a namespace fail their own
steps instead, so they cannot take the member out of service.
"""

from __future__ import annotations

import os
import subprocess
import sys
from logging import INFO, WARNING
from pathlib import Path
from typing import Final

import trio

from graft.config import Settings
from graft.dispatch.isolation.diagnosis import access_warnings
from graft.errors import UsageError
from graft.member.cluster.member import ClusterMember
from graft.member.server.background import LogSink
from graft.member.server.configuration import host_settings
from graft.namespaces import DEFAULT_NAMESPACE
from graft.platform.launcher import python_command
from graft.statuses import HOSTS_FAIL
from graft.worker.hosts.environment import host_environment, resolve_user
from graft.worker.hosts.pool import HostedWorker

POLL_SECONDS: Final = 0.25
PROBE_SECONDS: Final = 10.0
MAX_CAUSE_CHARS: Final = 300
_PROBE: Final = "import os, sys, graft.worker.hosts.wire; os.chdir(sys.argv[1])"


async def check_worker_user(settings: Settings) -> None:
    """Raise UsageError if the worker user cannot run Graft's Python or reach the data directory."""
    is_switched = resolve_user(settings.resources.worker_user or None, None) is not None
    if is_switched and settings.resources.may_run_steps and (cause := await _probe(settings)):
        hint = next(access_warnings(settings), "give `resources.worker_user` access, or choose another user")
        raise UsageError(f"cannot start worker hosts: {cause}", hint=hint)


async def watch_hosts(member: ClusterMember, worker: HostedWorker, settings: Settings, log: LogSink) -> None:
    """Register the member as out of service for as long as its hosts fail to start."""
    orchestrator = member.host.orchestrator
    while True:
        await trio.sleep(POLL_SECONDS)
        failure = "" if ("*", 0) in orchestrator.capacity.slots else worker.failure
        if bool(failure) == bool(orchestrator.host_failure):
            continue
        if failure:
            failure = await _probe(settings) or failure[:MAX_CAUSE_CHARS]
            log(WARNING, f"{HOSTS_FAIL}{member.id}: {failure}; it takes no steps until they do")
        else:
            log(INFO, f"worker hosts start again, so {member.id} takes steps")
        orchestrator.host_failure = failure
        member.submitter.submit(member.host.registration())  # the lease repeats it if necessary


async def _probe(settings: Settings) -> str:
    """Run Python as a host does, and return its error, if any. File modes alone would not account for ACLs."""
    directory = Path(await trio.Path(settings.storage.directory).resolve())
    hosting = host_settings(settings, directory).for_namespace(DEFAULT_NAMESPACE)
    user = resolve_user(hosting.user, hosting.group)
    command = python_command("-c", _PROBE, str(directory.parent))  # the member opens the rest
    variables = host_environment(os.environ, hosting.pass_environment, hosting.environment, user)
    with trio.move_on_after(PROBE_SECONDS):
        try:
            result = await trio.run_process(
                command if user is None else user.command(command),
                env=variables,  # type: ignore[arg-type]  # POSIX accepts bytes
                stdout=subprocess.DEVNULL,
                capture_stderr=True,
                check=False,
            )
        except OSError as error:
            return f"cannot run {sys.executable}: {error.strerror}"
        if result.returncode > 0:  # a signal may be meant for the member
            lines = result.stderr.decode(errors="replace").strip().splitlines() or [f"exit status {result.returncode}"]
            return lines[-1].removeprefix("graft: ")[:MAX_CAUSE_CHARS]
    return ""
