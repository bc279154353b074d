"""`graft lsp` and `graft schema`: editor support."""

from __future__ import annotations

import gc
import math
import os
from pathlib import Path
from typing import Final

import click

from graft.api import exit_codes
from graft.cli.options.common import outside_option
from graft.cli.render.terminal import note, out
from graft.use_cases.files import replace_file

DEBOUNCE_SECONDS: Final = 0.02
"""The debounce delay before publishing diagnostics."""

GC_THRESHOLD: Final = 100_000
"""The garbage collection threshold. Editors keep this process alive for days."""


@click.command("lsp")
@click.option("--stdio", is_flag=True, help="Use standard input and output (always on).")
@outside_option
def command(stdio: bool, allow_outside: bool) -> int:
    """Run the language server: diagnostics, completion, hover help and renaming for flow files.

    Your editor starts this command. See docs/dags/patterns.md for setup.
    """
    import trio

    gc.set_threshold(GC_THRESHOLD)
    return trio.run(_serve, allow_outside)


async def _serve(allow_outside: bool) -> int:
    import trio

    from graft.lsp.frames import FrameDecoder, encode_frame
    from graft.lsp.server import LanguageServer

    server, frames = LanguageServer(allow_outside=allow_outside), FrameDecoder()
    async with trio.lowlevel.FdStream(os.dup(0)) as source, trio.lowlevel.FdStream(os.dup(1)) as target:
        while server.exit_code is None:
            data = None
            with trio.move_on_after(DEBOUNCE_SECONDS if server.has_pending_diagnostics else math.inf):
                data = await source.receive_some()
            responses = (
                server.publish_diagnostics()
                if data is None
                else (a for m in frames.feed(data) for a in server.handle(m))
            )
            try:
                for response in responses:
                    await target.send_all(encode_frame(response))
            except trio.BrokenResourceError:
                data = b""
            if data == b"":
                return exit_codes.FAILED  # the editor disconnected without a shutdown
    return server.exit_code


@click.command("schema")
@click.option("-o", "--output", metavar="FILE", help="Write to FILE instead of standard output.")
def schema(output: str | None) -> None:
    """Print the JSON Schema of flow files.

    Editors with taplo or tombi use it for completion. Save it as graft.schema.json next to the flow and start the flow
    with `#:schema ./graft.schema.json`, as `graft new` does. Regenerate it after upgrading Graft.
    """
    from graft_dsl.grammar.schema import schema_text

    if output is None:
        out(schema_text().rstrip("\n"))
        return
    replace_file(Path(output), schema_text())
    note(f"wrote {output}; to use it, start a flow in that directory with `#:schema ./{Path(output).name}`")
