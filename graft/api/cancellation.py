"""Cancellation with `missing_ok`. The caller implements it, so it works with servers of every release."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from graft.api.operations import Cancel
from graft.api.runs import RunSummary
from graft.errors import RunConflict, UnknownRun
from graft.statuses import FINAL


async def submit_cancel(
    cancel: Cancel,
    submit: Callable[[Cancel], Awaitable[None]],
    summary: Callable[[str], Awaitable[RunSummary]],
    *,
    missing_ok: bool,
) -> None:
    """Submit a cancellation. With `missing_ok`, a refusal is raised only if the run is unfinished."""
    try:
        await submit(cancel)
    except (RunConflict, UnknownRun):
        # A refusal may have another reason, such as an unknown step or a concurrent retry.
        if not missing_ok or await _is_unfinished(cancel.run_id, summary):  # noqa: ASYNC120
            raise


async def _is_unfinished(run_id: str, summary: Callable[[str], Awaitable[RunSummary]]) -> bool:
    try:
        return (await summary(run_id)).status not in FINAL
    except UnknownRun:
        return False
