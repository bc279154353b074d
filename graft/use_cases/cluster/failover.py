"""Waiting for a planned failover."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import trio

from graft.errors import GraftError
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft.client import Client


async def fail_over(
    client: Client,
    regions: Sequence[str],
    seconds: float,
    notify: Callable[[str], None],
    *,
    allow_missing_files: bool = False,
) -> str:
    """Drive a failover to its end and return the final message. Raises GraftError after about `seconds`.

    A request is never abandoned at the deadline, since the operator could not tell whether the roles were swapped.
    """
    deadline, reported = trio.current_time() + seconds, ""
    while not (progress := await client.advance_failover(*regions, allow_missing_files=allow_missing_files)).is_done:
        if trio.current_time() >= deadline:
            raise GraftError(
                f"the failover is not complete after {seconds:g} s ({progress.text})",
                hint="keep both regions running, and repeat the command to continue",
            )
        if progress.text != reported:
            reported = progress.text
            notify(plain_text(reported))
    return progress.text
