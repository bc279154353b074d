"""The process executor, which runs a synchronous function in an exclusive host that can be killed."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from graft.platform.limits import memory_remark
from graft.platform.processes import signal_name
from graft.worker.assignment import Outcome
from graft.worker.failures import AttemptLost, StepFailure
from graft.worker.hosts.groups import HostKey
from graft.worker.hosts.pool import HostedWorker
from graft.worker.hosts.process import HostedAttempt, HostProcess
from graft.worker.settings import HostSettings

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt

HEARTBEAT_SLACK_SECONDS = 1.0  # time for a healthy host to report a missed heartbeat
KILL_SECONDS = 10.0  # time for a killed host and its processes to exit


async def run_isolated(attempt: RunningAttempt) -> Outcome:
    """Run an attempt in its worker's host pool. Raises StepFailure if its process dies or cannot start."""
    resources, assignment = attempt.resources, attempt.assignment
    if (pool := resources.hosts) is None:
        pool = HostedWorker(HostSettings(resources.settings), resources.supervisor, None, on_demand=True)
        resources.hosts = pool
        resources.background.start_soon(pool.run)
    if attempt.heartbeat is not None:
        attempt.heartbeat.extend(HEARTBEAT_SLACK_SECONDS)
    attempt.suspend_timeout()  # process start-up does not count towards the timeout
    sender, receiver = trio.open_memory_channel[Outcome](1)
    hosted, outcome = HostedAttempt(assignment, lambda _, result: sender.send_nowait(result), attempt), None
    async with resources.isolated_slots:
        try:
            pool.submit(hosted, HostKey("exclusive"))
            outcome = await receiver.receive()
        finally:
            if outcome is None:
                hosted.observer = None
                pool.cancel(assignment.key, assignment.token)
            host = hosted.host
            if host is not None and (hosted.number in host.attempts or host.is_retiring):  # it may still be running
                host.mark_down("its step was stopped")
                with trio.move_on_after(KILL_SECONDS, shield=True):
                    await host.gone.wait()
    if hosted.host is not None and hosted.has_lost_host and outcome.status == "lost":
        raise _exit_failure(hosted.host)
    if hosted.host is None and outcome.error is not None and outcome.error.type == "shortage":
        raise AttemptLost("shortage", f"cannot start a process for the step: {outcome.error.title}")
    return outcome


def _exit_failure(host: HostProcess) -> StepFailure:
    """Return the failure for a step whose process crashed, was killed or called `os._exit`."""
    status = host.exit_status
    if status is None:
        return AttemptLost("lost_member", f"the step's process terminated: {host.down_reason}")
    if status < 0:
        name = signal_name(-status)
        title = f"the step's process was killed by {name}{memory_remark(status, host.kills_before)}"
        return StepFailure(f"signal.{name}", title, is_trusted=True)
    return StepFailure(
        f"exit.{status}", f"the step's process exited with {status} before the function returned", is_trusted=True
    )
