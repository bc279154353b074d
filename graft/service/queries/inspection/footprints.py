"""The records by which a command decides whether the results of a run may be reused."""

from __future__ import annotations

from functools import cache
from typing import Final

from graft.api.inspection import FootprintQuery, FootprintSlice, StepFootprint
from graft.engine.records import INHERITED, NONE, Step, decode_record, run_key, step_key, value_key
from graft.service.queries.inspection.states import Pacer, RunState

MAX_PAGE_BYTES: Final = 1 << 20
ROW_BYTES: Final = 100  # The allowance for the other fields of a step.


async def find_footprints(state: RunState, query: FootprintQuery, pacer: Pacer) -> FootprintSlice:
    """Return a page of the steps that have a footprint or have updated the root flow's state."""
    run = state.run.no

    @cache
    def is_in_root_flow(number: int) -> bool:
        scope = state.scope(run, number)
        if scope.kind == "body" and state.graph(scope).block.kind == "flow":
            return number == 0
        return is_in_root_flow(scope.parent_scope)

    inherited = b"" if query.start else state.view.get("values", value_key(run, 0, NONE, INHERITED)) or b""
    records: list[StepFootprint] = []
    size = len(inherited)
    offset = state.view.meta().clock_offset
    start = step_key(run, *divmod(query.start, 1 << 32))
    for _, data in state.view.pages("steps", start, run_key(run + 1), group=run_key(run)):
        step = decode_record("steps", data)
        assert isinstance(step, Step)
        # A page must advance the position, even if the inherited footprints alone have filled it.
        if size > MAX_PAGE_BYTES and (position := step.scope << 32 | step.ordinal) > query.start:
            return FootprintSlice(tuple(records), inherited, position)
        if not step.earlier:
            update = step.state_update if step.update_number and is_in_root_flow(step.scope) else b""
            if step.footprint or update:
                path = state.values.paths.path(run, step.scope, step.ordinal)
                times = (wall and wall + offset for wall in (step.started_wall, step.ended_wall))
                records.append(StepFootprint(path, step.footprint, update, step.update_number, *times))
                size += ROW_BYTES + len(path) + len(step.footprint) + len(update)
        if pacer.is_due():
            await pacer.checkpoint()
    return FootprintSlice(tuple(records), inherited, None)
