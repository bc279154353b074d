"""The warnings about a retry's messages and cleanup. Unlike its preview, they do not need the engine's modules."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

from graft.api.protocol import RunReader, run_id_of
from graft.errors import GraftError
from graft.formatting import join_names
from graft.statuses import FINAL, RESENT, WARNING_PREFIX
from graft.use_cases.explanations.outline import has_async_flow

if TYPE_CHECKING:
    from graft.api.inspection import RetryEffect
    from graft.api.runs import RunView

DROP_BY_RETRY: Final = (
    "to drop a bad one and all later ones, retry its finished run from the step that received it (--from NODE)"
)
DROP_BY_REJECTION: Final = "if a bad one parks the run, `graft inbox` shows the `graft reject` command that drops it"


def rewind_warnings(view: RunView, effect: RetryEffect | None, how_to_drop: str = DROP_BY_RETRY) -> Iterator[str]:
    """Yield what a retry must report even if it is quiet. Only that of an async flow has an `effect`."""
    # A retry that drops a message also drops the later ones.
    if view.status in FINAL and view.unread_signals and not (effect and effect.dropped_messages):
        yield f"the retry keeps the unread signal {join_names(view.unread_signals)}, so do not send it again"
    if effect is not None and effect.warning:
        yield f"{effect.warning}; if so, retry from that step instead (--from NODE)"
    if effect is not None and effect.dropped_messages:
        yield f"the retry drops {join_names(effect.dropped_messages)}; the flow waits anew, and accepts their ids again"
    if effect is not None and effect.repeated_messages:
        messages = join_names(effect.repeated_messages)
        yield f"the retry delivers {messages} again, so a message that you resend counts twice; {how_to_drop}"


async def read_rewind_warnings(reader: RunReader, view: RunView, path: str | None) -> list[str]:
    """Return the `rewind_warnings` for a retry that has no plan, and reports its own errors."""
    from graft.api.inspection import RetryQuery

    is_parked = view.status not in FINAL and view.is_parked_by_exception
    if is_parked or (view.status in FINAL and has_async_flow(view.plan)):
        with suppress(GraftError):
            effect: RetryEffect = await reader.inspect(RetryQuery(view.run_id, path or ""))
            return list(rewind_warnings(view, effect, DROP_BY_REJECTION if is_parked else DROP_BY_RETRY))
    return list(rewind_warnings(view, None))


@asynccontextmanager
async def warning_if_resent(reader: RunReader, run: str, notify: Callable[[str], None]) -> AsyncIterator[None]:
    """Wrap the sending of a message, and report if the service has recorded that it repeats one of a retry."""
    from graft.api.inspection import EventQuery

    query = None
    # The run may not exist yet, and a sender may not be allowed to read it.
    with suppress(GraftError):
        summary = await reader.summary(await run_id_of(reader, run))
        if summary.generation > 1:
            latest = await reader.inspect(EventQuery(summary.run_id, reverse=True, limit=1))
            cursor = max((event.seq for event in latest.events), default=0)
            query = EventQuery(summary.run_id, search=RESENT, cursor=cursor, limit=1)
    yield
    with suppress(GraftError):
        if query is not None and (await reader.inspect(query)).events:
            notify(WARNING_PREFIX + RESENT)
