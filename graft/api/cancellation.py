"""Cancellation with `missing_ok`. The caller implements it, so it works with servers of every release."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from graft.api.operations import Cancel
from graft.errors import RunConflict, UnknownRun
from graft.statuses import FINAL

if TYPE_CHECKING:
    from graft.api.runs import RunSummary


def check_id_type(id: object, types: tuple[type, ...]) -> None:
    """Raise TypeError for what is not an id, since its string form would pass for that of a missing run."""
    if isinstance(id, bool) or not isinstance(id, types):
        raise TypeError(f"expected the id of a run, not {id!r:.80}; for a handle or a result, pass its `.id`")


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
    except RunConflict, UnknownRun:
        # A refusal may have another reason, such as an unknown step or a concurrent retry.
        if not missing_ok or await _is_unfinished(cancel.run_id, summary):  # noqa: ASYNC120
            raise


async def _is_unfinished(run_id: str, summary: Callable[[str], Awaitable[RunSummary]]) -> bool:
    try:
        return (await summary(run_id)).status not in FINAL
    except UnknownRun:
        return False
