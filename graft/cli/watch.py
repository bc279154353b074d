"""The refresh loop of `graft top` and `graft runs --watch`."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import Final

from graft.api.protocol import RunReader
from graft.cli.read_session import open_sources, run_until_interrupted
from graft.cli.render.terminal import Paint, clear, flush, is_terminal, out
from graft.errors import NoQuorum, Unreachable, UsageError
from graft.use_cases.connections.location import Location

REFRESH_SECONDS: Final = 1.0


def watch_screen(
    location: Location, render: Callable[[RunReader], Awaitable[Iterable[str]]], *, stale: bool = False
) -> None:
    """Redraw the terminal every second until Ctrl-C, tolerating cluster outages after the first frame."""
    if not is_terminal(sys.stdout):
        raise UsageError("this command needs a terminal", hint="`graft events RUN -f --json` follows one run")

    async def main() -> None:
        import trio

        is_shown = False
        async with open_sources(location, stale=stale) as sources:
            while True:
                try:
                    with sources() as source:
                        lines = list(await render(source))
                except (NoQuorum, Unreachable) as error:
                    if not is_shown:
                        raise
                    lines = [Paint.of(sys.stdout)(error.message, "red")]
                show(lines)
                is_shown = True
                await trio.sleep(REFRESH_SECONDS)

    run_until_interrupted(main)


def show(lines: Iterable[str]) -> None:
    clear()
    for line in islice(lines, max(1, shutil.get_terminal_size().lines - 1)):
        out(line)
    flush()
