"""The commands of `graft.engine.failover`."""

from __future__ import annotations

from typing import Final

from graft.engine.command_base import Command


class ForceFailover(Command):
    """Continue from a log whose tail was lost: end all incarnations, suspect all runs, pause schedules and triggers."""

    tag = 74
    is_restore: bool = False  # it is applied outside any log, so it need not follow older replay rules


class ClearRun(Command):
    """Record that none of a suspect run's remaining steps started before the forced failover. Idempotent."""

    tag = 75
    run: int
    why: str = ""  # user and note


class ResumeFirings(Command):
    """Resume the schedules and triggers that a forced failover paused. Idempotent."""

    tag = 76


FAILOVER_COMMANDS: Final = (ForceFailover, ClearRun, ResumeFirings)
