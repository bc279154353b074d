"""The attempts of this incarnation that run as external jobs (see `graft.engine.jobs`)."""

from __future__ import annotations

from typing import Protocol

from attrs import define

from graft.engine import StartAttempt
from graft.ids import StepKey


@define
class JobAttempt:
    """An attempt whose job this member tracks.

    `may_run` is true from just before submission until the job's end is confirmed. An outcome in between, such as a
    failure to unpack the bundle after a handover, says nothing about the job and only detaches the attempt.
    """

    effect: StartAttempt
    may_run: bool
    has_ended: bool = False
    cost: float = 0.0  # set when it has ended


class JobRunner(Protocol):
    """The runner of jobs. The host calls it directly, since the workers around it would settle a waiting attempt."""

    def cancel(self, key: StepKey, token: int) -> None:
        """Cancel the job. The attempt settles once the executor confirms its end."""

    def detach(self, key: StepKey, token: int) -> None:
        """Stop tracking the job, without touching it or settling the attempt."""
