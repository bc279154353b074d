"""`graft top`: monitor activity in the terminal."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import click

from graft.api.protocol import RunReader
from graft.cli.options.location import location_options
from graft.cli.render import styles
from graft.cli.render.activity import Section, sections
from graft.cli.render.table import table
from graft.cli.render.terminal import Paint, supports_unicode, width
from graft.cli.watch import watch_screen
from graft.platform.wall_clock import now_ms
from graft.use_cases.connections.location import Location


@click.command("top")
@location_options
def command(location: Location) -> None:
    """Monitor the inbox, active runs, pools, members and recent runs. Refreshes every second until Ctrl-C."""

    async def render_lines(source: RunReader) -> Iterator[str]:
        return lines(await sections(source, now_ms(), unicode=supports_unicode(sys.stdout)))

    watch_screen(location, render_lines)


def lines(tables: list[Section]) -> Iterator[str]:
    paint = Paint.of(sys.stdout)
    if not tables:
        yield "no runs yet"
    for section in tables:
        yield paint(section.title, "bold")
        for line in table(section.head, section.rows, width(sys.stdout), shrink_column=section.shrink_column):
            yield styles.paint_line(line, paint).rstrip()
        yield ""
