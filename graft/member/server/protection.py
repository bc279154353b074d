"""The steps common to restore, recovery and forced failover: checking the stop time, and counting affected runs."""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain
from typing import Final

from attrs import frozen

from graft.api.timestamps import iso
from graft.engine.driver.state.view import StateView
from graft.engine.failover import paused_names
from graft.engine.state import State
from graft.engine.suspects import is_suspect
from graft.errors import UsageError
from graft.service.queries.named_queues import paused_queue_names
from graft.service.queries.queues import count_unfinished
from graft.statuses import MAY_BE_UNDONE

Progress = Callable[[str], None]
"""A receiver of frequent messages about a long operation. It may drop any of them."""

RUNS_PER_MESSAGE: Final = 1000


def ignore_progress(text: str) -> None:
    """Drop a progress message."""


def check_stopped_at(state: State, stopped_at: int) -> None:
    """Raise UsageError if the state shows that the old cluster was still running after the stated time."""
    if 0 < stopped_at < state.meta.clock:
        raise UsageError(
            f"--stopped-at is {iso(stopped_at)}, but the old cluster was still running at {iso(state.meta.clock)}",
            hint="check the time zone; a later time is always safe, such as `now` if the old cluster has stopped",
        )


@frozen
class Protection:
    """The numbers of unfinished runs, and of the runs, schedules and triggers that `ForceFailover` has paused.

    Attributes:
        async_runs: The runs that will pause for a choice of idempotency keys if they get a message.
        delayed_runs: The unfinished runs that are not suspect, because their delay ends after the old cluster stopped.
        paused_queues: The queues that were paused already. Their resumption may be among the lost writes.
        suspended_tokens: The API tokens that a restore has suspended.
    """

    live_runs: int
    paused_runs: int
    paused_schedules: int
    paused_triggers: int
    async_runs: int = 0
    delayed_runs: int = 0
    paused_queues: tuple[str, ...] = ()
    suspended_tokens: int = 0

    @classmethod
    def of(cls, state: State, view: StateView, progress: Progress) -> Protection:
        """Count the outcome of a failover that has just been applied. Shelved runs are read one at a time."""
        total = count_unfinished(state)
        paused_runs = 0
        async_runs = 0
        delayed_runs = 0
        shelved = filter(None, map(view.run, view.shelved_runs()))
        for count, run in enumerate(chain(state.live_runs(), shelved)):
            if count % RUNS_PER_MESSAGE == 0:
                progress(f"counting what needs a review: {count:,} of {total:,} runs")
            paused_runs += run.pause_note == MAY_BE_UNDONE
            async_runs += run.key_choice is not None
            delayed_runs += bool(run.due_wall) and not is_suspect(state, run)
        schedules, triggers = paused_names(state)
        queues = paused_queue_names(state)
        tokens = sum(token.is_suspended for token in state.tokens.values())
        return cls(total, paused_runs, len(schedules), len(triggers), async_runs, delayed_runs, queues, tokens)
