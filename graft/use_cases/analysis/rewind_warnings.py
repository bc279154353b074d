"""The warnings about the retry of an async flow. Unlike its preview, they do not need the engine's modules."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from graft.errors import GraftError
from graft.formatting import join_names
from graft.statuses import FINAL
from graft.use_cases.analysis.outline import has_async_flow

if TYPE_CHECKING:
    from graft.api.inspection import RetryEffect
    from graft.api.protocol import RunReader
    from graft.api.runs import RunView


def rewind_warnings(effect: RetryEffect | None) -> Iterator[str]:
    """Yield what the retry of an async flow must report even if it is quiet."""
    if effect is not None and effect.warning:
        yield f"{effect.warning}; if so, retry from that step instead (--from NODE)"
    if effect is not None and effect.dropped_messages:
        yield f"the retry drops {join_names(effect.dropped_messages)}; the flow waits anew, and accepts their ids again"


async def read_rewind_warnings(reader: RunReader, view: RunView, path: str | None) -> list[str]:
    """Return the `rewind_warnings` for a retry or an upgrade, which reports its own errors."""
    from graft.api.inspection import RetryQuery

    if view.status in FINAL and has_async_flow(view.plan):
        with suppress(GraftError):
            effect: RetryEffect = await reader.inspect(RetryQuery(view.run_id, path or ""))
            return list(rewind_warnings(effect))
    return []
