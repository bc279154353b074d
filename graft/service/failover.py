"""Resuming schedules and triggers after a forced failover."""

from __future__ import annotations

from graft.api.membership import FailoverProgress
from graft.engine.failover import paused_names
from graft.engine.failover_commands import ResumeFirings
from graft.engine_driver.host import Host


async def resume_firings(host: Host) -> FailoverProgress:
    """Resume what a forced failover paused, and report what that can repeat."""
    schedules, triggers = paused_names(host.engine.state)
    if schedules or triggers:
        await host.submitter.request(ResumeFirings(**host.stamp()))
    text = f"resumed schedules: {len(schedules)}, triggers: {len(triggers)}"
    if triggers:
        text += "; a webhook that only the old primary handled repeats its run's effects if it is redelivered"
    return FailoverProgress(True, text)
