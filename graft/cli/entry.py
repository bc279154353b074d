"""The process entry point: arguments in, exit code out.

Click's `Command.main` is bypassed because it maps a broken pipe to exit code 1 and an interrupt to `Abort`. Graft
handles both differently (see `graft.cli.render.errors`).
"""

from __future__ import annotations

import atexit
import gc
import os
import sys
from collections.abc import Sequence
from contextlib import suppress

from graft.api import exit_codes
from graft.cli.overview import COMPLETE_VAR
from graft.platform.wall_clock import SWITCH_SECONDS

HELP = (["--help"], ["-h"])
STARTUP_GC_THRESHOLD = 1_000_000
"""The garbage collection threshold during start-up.

Imports allocate heavily but create no garbage, and collections took a tenth of the start-up time of `graft run`.
Long-running commands lower the threshold again.
"""


def run(argv: Sequence[str] | None = None) -> int:
    args = list(sys.argv[1:] if argv is None else argv)
    try:
        gc.set_threshold(STARTUP_GC_THRESHOLD)
        atexit.register(gc.freeze)  # skip the final collection
        _tolerate_odd_encodings()
        sys.setswitchinterval(SWITCH_SECONDS)
        from graft.cli.render.terminal import flush, tolerate_closed_pipes

        with tolerate_closed_pipes():
            code = _dispatch(args)
            flush()  # here, not at exit, where a failure could no longer be reported
        return code
    except KeyboardInterrupt as error:  # may have interrupted an import, so report it without importing
        if sys.stderr is not None:
            with suppress(OSError):
                print(": ".join(["interrupted", *map(str, error.args)]), file=sys.stderr, flush=True)
        return exit_codes.INTERRUPTED
    except BaseException as error:  # noqa: ASYNC103 - no event loop is running
        from graft.cli.render.errors import report

        return report(error)  # noqa: ASYNC104


def _dispatch(args: list[str]) -> int:
    instruction = os.environ.get(COMPLETE_VAR)
    if args in HELP and not instruction:
        from graft.cli.overview import overview
        from graft.cli.render.terminal import out

        out(overview())
        return exit_codes.SUCCEEDED
    from graft.cli.app import cli

    if instruction:
        from graft.cli.commands.setup.completion import complete

        return complete(cli, COMPLETE_VAR, instruction)
    with cli.make_context("graft", args) as context:
        code = cli.invoke(context)
    return code if isinstance(code, int) else 0


def _tolerate_odd_encodings() -> None:
    """Escape characters that a stream cannot encode, instead of failing or dropping them."""
    from graft.cli.render.terminal import ESCAPE

    for stream in (sys.stdout, sys.stderr):
        reconfigure = getattr(stream, "reconfigure", None)
        if reconfigure is not None:
            reconfigure(errors=ESCAPE)
