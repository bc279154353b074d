"""The ids of the `once` tasks that a step starts, which keep a retry of the step from repeating their effects.

A start without an `id`, an `alias`, a `coalesce` key or a transaction gets an id that follows from the step, the task,
its arguments and the number of equal starts before it in the attempt. The id is also the start's token, so a repeat
does nothing even if retention has removed the run. A run that has failed or was cancelled no longer stands for the
start, which then takes the next id of its series.

Other tasks start again. Otherwise a retry that polls through one would get its first answer for ever.

So do starts in a transaction, which belong to its data. A retry usually skips the transactions that have committed, so
an equal start is other work, which an id would lose. `graft.database.transact` repeats neither the data nor the start.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from hashlib import blake2b
from itertools import count
from typing import TYPE_CHECKING, Any, Final

import msgspec

from graft.errors import UnknownRun
from graft.plan import Plan
from graft.usercode.calling_step import StepStarts, running_step, simulated_starts, thread_owner

if TYPE_CHECKING:
    from graft.sdk.session import CallerSession

VOID_STATUSES: Final = ("failed", "cancelled")


def starts_for(plan: Plan) -> StepStarts | None:
    """Return the starts of the calling step, if there is one and the plan is that of a `once` task."""
    if not (plan.root.is_task and plan.root.nodes[0].effect == "once"):
        return None
    step = running_step() or thread_owner()
    return simulated_starts.get() if step is None or step.is_finished else step.starts


def series_of_ids(starts: StepStarts, plan: Plan, values: Mapping[str, Any]) -> Iterator[str]:
    """Count a start with the stored arguments `values`, and return its endless series of ids."""
    call = _digest([starts.step, plan.name, values])
    occurrence = next(starts.counters.setdefault(call, count()))  # Unlike `+=`, this is safe in threads.
    return (f"{plan.name}-{_digest([call, occurrence, number])}" for number in count())


async def choose_id(session: CallerSession, starts: StepStarts, plan: Plan, values: Mapping[str, Any]) -> str:
    """Return the id for a start: the first of its series whose run is not void."""
    ids = series_of_ids(starts, plan, values)
    step = running_step() or thread_owner()
    while True:
        run_id = next(ids)
        try:
            if step is None or not step.is_repeat or (await session.summary(run_id)).status not in VOID_STATUSES:
                return run_id
        except UnknownRun:
            return run_id


def _digest(value: object) -> str:
    return blake2b(msgspec.json.encode(value, order="sorted"), digest_size=12).hexdigest()
