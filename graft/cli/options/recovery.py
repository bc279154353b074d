"""The option and the progress messages that `graft restore`, `graft recover` and `graft failover --force` share."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

import click

from graft.cli.options.times import parse_when
from graft.cli.render.terminal import note
from graft.platform.wall_clock import now_ms

PROGRESS_SECONDS: Final = 2.0

STOPPED_AT_HINT: Final = "delayed runs count as possibly started, unless --stopped-at says when the old cluster stopped"


def stopped_at_option[F: Callable[..., Any]](
    envvar: str, default: str = "By default, all delayed runs are suspect."
) -> Callable[[F], F]:
    """Add --stopped-at. The command gets Unix time in milliseconds, or 0 if the option is omitted."""
    return click.option(
        "--stopped-at",
        metavar="WHEN",
        envvar=envvar,
        show_envvar=True,
        callback=lambda _ctx, _param, text: _parse_stopped_at(text),
        help="A time by which the old cluster had stopped: `now`, a duration ago (2h) or a timestamp. Runs whose start "
        f"delay ends later cannot have started, and need no review. {default}",
    )


def _parse_stopped_at(text: str | None) -> int:
    if text is None:
        return 0
    if text == "now":
        return now_ms()
    return parse_when("--stopped-at", text, now_ms()) or 1


class ProgressNotes:
    """A printer of progress messages, at most one in `PROGRESS_SECONDS`. A quick command prints none."""

    def __init__(self) -> None:
        self._printed_at = time.monotonic()

    def __call__(self, text: str) -> None:
        if time.monotonic() - self._printed_at >= PROGRESS_SECONDS:
            self._printed_at = time.monotonic()
            note(text)
