"""The live tree of a run, drawn with Rich at up to ten frames per second.

Auto-refresh is off because Rich would draw from its own thread. Each frame is fitted to the current terminal size, and
steps that do not fit are summarized as counts (see `graft.cli.render.board`).
"""

from __future__ import annotations

import time
from typing import IO

from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from graft import formatting
from graft.api.runs import active_ms
from graft.cli.render import styles
from graft.cli.render.board import Board, label_of, render_row
from graft.cli.render.styles import Span
from graft.platform import terminal
from graft.utilities.safe_text import one_line

MARGIN = 4  # lines reserved for the header, footer and prompt
MIN_ROWS, MAX_ROWS = 3, 40
MAX_COLUMN = 40


class LiveTree:
    """A context manager that shows the tree and erases it on exit. Call `draw` for each frame."""

    def __init__(
        self,
        board: Board,
        run_id: str,
        stream: IO[str],
        *,
        color: bool,
        unicode: bool,
    ) -> None:
        self.footer: list[Span] = []
        self._board = board
        self._run_id = run_id
        self._unicode = unicode
        self._handovers = terminal.handovers
        self._console = Console(
            file=stream, no_color=not color, color_system="standard" if color else None, highlight=False, markup=False
        )
        self._live = Live(
            console=self._console,
            auto_refresh=False,
            transient=True,
            redirect_stdout=False,
            redirect_stderr=False,
            vertical_overflow="crop",
        )

    def __enter__(self) -> LiveTree:
        self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._keep_debugger_output()
        self._live.update(Group(), refresh=False)
        self._live.stop()

    def _keep_debugger_output(self) -> None:
        """Start a new frame below a debugger session, instead of erasing its last lines as the previous frame."""
        if self._handovers != terminal.handovers:
            self._handovers = terminal.handovers
            with self._console.capture():  # Rich now takes the previous frame to be empty
                self._live.update(Group(), refresh=True)
            self._console.show_cursor(False)

    def draw(self) -> None:
        self._keep_debugger_output()
        self._live.update(self.frame(self._console.size.width, self._console.size.height), refresh=True)

    def print_above(self, lines: list[list[Span]]) -> None:
        """Print permanent, untruncated lines above the tree."""
        self._keep_debugger_output()
        self._console.print(*map(_whole, lines), sep="\n", soft_wrap=True)

    def frame(self, columns: int, lines: int) -> Group:
        now = int(time.time() * 1000)
        footer = list(_whole(self.footer).wrap(self._console, columns)) if self.footer else []
        rows = self._board.rows(min(MAX_ROWS, max(MIN_ROWS, lines - MARGIN - len(footer[1:]))))
        labels = [len(label_of(row.line)) + 2 * row.depth for row in rows if row.line is not None]
        column = min(MAX_COLUMN, columns // 2, max(labels, default=0) + 4)
        body = [render_row(row, now, column, idle=self._board.idle, unicode=self._unicode) for row in rows]
        return Group(*(_text(spans) for spans in (self._header(now), *body) if spans), *footer)

    def _header(self, now: int) -> list[Span]:
        root = self._board.root
        spans: list[Span] = [(root.label, "bold"), (f"  {self._run_id}  ", "dim")]
        if root.started_at is not None:
            spans += [(formatting.duration(active_ms(root.started_at, now, self._board.idle)), ""), ("  ", "")]
        if root.status != "running":
            spans += [(formatting.status_label(root.status), styles.style(root.status)), ("  ", "")]
        return [*spans, *styles.status_counts(list(self._board.counts.items()))]


def _whole(spans: list[Span]) -> Text:
    return Text.assemble(*((one_line(text), style) for text, style in spans))


def _text(spans: list[Span]) -> Text:
    return Text.assemble(*((one_line(text), style) for text, style in spans), no_wrap=True, overflow="ellipsis")
