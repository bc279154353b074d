"""`graft state` and `graft stream`: read what a run has published and emitted."""

from __future__ import annotations

import click
from attrs import asdict

from graft.api.interaction import MAX_OFFSET, WAIT_SECONDS, StreamItem, wait_for_state
from graft.api.protocol import RunReader
from graft.cli.options.location import location_options
from graft.cli.options.runs import run_argument
from graft.cli.read_session import read
from graft.cli.render.terminal import flush, note, out_chunk, out_json
from graft.use_cases.connections.location import Location
from graft.use_cases.operations.runs import resolve_run_id
from graft.utilities.safe_text import one_line

POSITION = click.IntRange(0, MAX_OFFSET)


@click.command("state")
@run_argument(required=False)
@click.option("--after", type=POSITION, metavar="VERSION", help="Wait for a later version, or the end of the run.")
@click.option("--json", "as_json", is_flag=True, help="Print `fields`, `version`, `is_finished` and `is_behind`.")
@location_options
def state(run: str | None, after: int | None, as_json: bool, location: Location) -> None:
    """Print the fields that RUN (default: the last) has set with `graft.publish`, as JSON.

    It first waits up to 5 seconds for the flow to react to its start, and to the signals that it has been given.
    """

    async def body(source: RunReader) -> None:
        view = await wait_for_state(source, await resolve_run_id(source, run or "last"), after)
        out_json(asdict(view, recurse=False) if as_json else view.fields)
        if view.is_behind and after is None and not as_json:
            note("the flow has not reacted to its start or to a message yet; see `graft show`")

    read(location, body)


@click.command("stream")
@run_argument(required=False)
@click.option("--after", type=POSITION, default=0, metavar="OFFSET", help="Skip the items up to this offset.")
@click.option("-f", "--follow", is_flag=True, help="Keep printing until the run finishes.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON Lines, with each item's offset and step.")
@location_options
def stream(run: str | None, after: int, follow: bool, as_json: bool, location: Location) -> None:
    """Print what the steps of RUN (default: the last) have sent with `ctx.emit`.

    Strings are joined, and other chunks are printed as JSON. If a step runs again, a notice on standard error says that
    its earlier chunks are void. Scripts should use `--json`, where that is an item of the kind `reset`.
    """

    async def body(source: RunReader) -> None:
        run_id, offset, printer = await resolve_run_id(source, run or "last"), after, _Printer()
        try:
            while True:
                page = await source.stream_page(run_id, offset, WAIT_SECONDS if follow else 0)
                for item in page.items:
                    if as_json:
                        out_json(asdict(item, recurse=False))
                    else:
                        printer.print(item)
                flush()
                offset = page.next_after(offset)
                if page.is_last or not (follow or offset < page.end):
                    return
        finally:
            printer.end_line()

    read(location, body)


class _Printer:
    """A printer that joins the strings of one step, and starts a new line for anything else."""

    def __init__(self) -> None:
        self._open_step: str | None = None  # whose text has not ended its line

    def print(self, item: StreamItem) -> None:
        if item.step != self._open_step or not isinstance(item.data, str):
            self.end_line()
        if item.kind == "reset":
            flush()
            if item.step:
                note(f"{one_line(item.step)} runs again: disregard its output so far")
            else:
                note(f"the stream has expired up to offset {item.offset}")
        elif not isinstance(item.data, str):
            out_json(item.data)
        elif item.data:
            out_chunk(item.data, raw=True)
            self._open_step = None if item.data.endswith("\n") else item.step

    def end_line(self) -> None:
        if self._open_step is not None:
            out_chunk("\n")
            self._open_step = None
