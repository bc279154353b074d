"""Error messages and exit codes for exceptions that escape a command::

    exception                     standard error                    exit code
    click.exceptions.Exit         nothing                           its own
    click.ClickException          message and a pointer to --help   its own (2)
    GraftError                    message and hint, or diagnostics  its own
    OSError: name too long        the path                          2
    OSError on standard output    the system error                  1
    ExceptionGroup of the above   each error                        the highest
    KeyboardInterrupt             one line                          130
    OutputClosed                  nothing                           0
    other OSError, MemoryError    the system error, a crash file    1
    anything else                 one line, a crash file            1

With `GRAFT_TRACEBACK=1`, the last two print a traceback instead of writing a crash file. On Windows, they point to
WSL instead.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, cast

import click

from graft.api import exit_codes
from graft.cli.render.terminal import OUTPUT, OutputClosed, Paint, note, redirect_to_devnull
from graft.errors import GraftError, InvalidFlow, RunConflict, UsageError
from graft.platform.windows import UNSUPPORTED, is_windows
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft_dsl import Diagnostic


SHOWN_PATH = 200  # characters of an overlong path to show


def report(error: BaseException) -> int:
    """Print `error` and return the process exit code."""
    try:
        return _report(error)
    except KeyboardInterrupt:
        return exit_codes.INTERRUPTED


def _report(error: BaseException) -> int:
    if isinstance(error, SystemExit):
        return error.code if isinstance(error.code, int) else exit_codes.FAILED
    if isinstance(error, click.exceptions.Exit):
        return error.exit_code
    leaves = [_as_user_error(leaf) or leaf for leaf in leaves_of(error) if not isinstance(leaf, OutputClosed)]
    if not leaves:
        return exit_codes.SUCCEEDED
    if any(isinstance(leaf, (KeyboardInterrupt, click.Abort)) for leaf in leaves):
        note("interrupted")
        return exit_codes.INTERRUPTED
    unexpected = [leaf for leaf in leaves if not isinstance(leaf, (GraftError, click.ClickException))]
    if unexpected and is_windows():
        return _explain(UsageError(UNSUPPORTED))
    if unexpected:
        return _crash(error, unexpected[0])
    return max(_explain(leaf) for leaf in leaves)


def _as_user_error(error: BaseException) -> GraftError | None:
    """Convert an OSError caused by the user: an overlong path or an unwritable standard output."""
    if isinstance(error, OSError) and error.filename == OUTPUT:
        redirect_to_devnull(sys.stdout)  # or it would fail again at exit
        return GraftError(f"{OUTPUT} cannot be written: {error.strerror}")
    if not isinstance(error, OSError) or error.errno != errno.ENAMETOOLONG or error.filename is None:
        return None
    path = os.fsdecode(error.filename)
    shown = path if len(path) <= SHOWN_PATH else f"{path[:SHOWN_PATH]}…"
    return UsageError(f"the path is too long: {shown}", hint="the limits are 255 bytes per name and 4095 in total")


def leaves_of(error: BaseException) -> list[BaseException]:
    """Flatten nested exception groups into a list of distinct exceptions."""
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    leaves: list[BaseException] = []
    for child in error.exceptions:
        leaves += [leaf for leaf in leaves_of(child) if leaf not in leaves]
    return leaves


def _explain(error: BaseException) -> int:
    paint = Paint.of(sys.stderr)
    if isinstance(error, InvalidFlow):
        note(_diagnostics(error, paint))
        return error.exit_code
    if isinstance(error, GraftError):
        note(f"{paint('error:', 'red', 'bold')} {plain_text(_message(error))}")
        if error.hint:
            note("  " + plain_text(error.hint).replace("\n", "\n  "))
        return error.exit_code
    assert isinstance(error, click.ClickException)
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        note(error.format_message())
        return error.exit_code
    note(f"{paint('error:', 'red', 'bold')} {plain_text(error.format_message())}")
    context = getattr(error, "ctx", None)
    hint = _usage_hint(error, context)
    if hint:
        note(f"  {hint}")
    if context is not None:
        note(f"  see `{context.command_path} --help`")
    return error.exit_code


_BOOLEANS = frozenset({"true", "false", "yes", "no", "on", "off", "0", "1"})


def _message(error: GraftError) -> str:
    if not isinstance(error, RunConflict):
        return error.message
    from graft.engine.driver.state.reason_formatting import display_reason

    return display_reason(error.message)  # it quotes the engine's rejection


def _usage_hint(error: click.ClickException, context: click.Context | None) -> str | None:
    """Return a hint for common mistakes that Click rejects."""
    message = error.format_message()
    if isinstance(error, click.BadOptionUsage) and "does not take a value" in message:
        name = error.option_name.lstrip("-").removeprefix("no-")
        return f"a flag takes no value: `--{name}` is true, `--no-{name}` is false"
    if "unexpected extra argument" not in message or context is None:
        return None
    if message.rpartition("(")[2].rstrip(")").lower() in _BOOLEANS:
        return "a flag takes no value: `--NAME` is true, `--no-NAME` is false"
    return "`graft show RUN` shows a run" if context.info_name == "status" else None


def _diagnostics(error: InvalidFlow, paint: Paint) -> str:
    text = error.message
    if paint.on and error.diagnostics:
        from graft_dsl import render

        text = paint.adopt(render(cast("Sequence[Diagnostic]", error.diagnostics), color=True))
    return text.rstrip("\n") + (f"\n  {error.hint}" if error.hint else "")


def _crash(error: BaseException, unexpected_error: BaseException) -> int:
    import traceback

    text = "".join(traceback.format_exception(error))
    if os.environ.get("GRAFT_TRACEBACK", "") not in ("", "0"):
        note(text.rstrip())
        return exit_codes.FAILED
    path = _crash_file(text)
    if isinstance(unexpected_error, (OSError, MemoryError)):
        note(f"{Paint.of(sys.stderr)('error:', 'red', 'bold')} {_system_error(unexpected_error)}")
        note(f"  the system call failed{f'; the details are in {path}' if path else ''}")
        return exit_codes.FAILED
    what = " ".join(plain_text(f"{type(unexpected_error).__name__}: {unexpected_error}").split())
    note(f"graft: internal error: {what}")
    where = f"please report it with the file {path}" if path else "please report it"
    note(f"  this is a bug in Graft, not in your flow; {where} (GRAFT_TRACEBACK=1 shows the traceback here)")
    return exit_codes.FAILED


def _system_error(error: OSError | MemoryError) -> str:
    if isinstance(error, MemoryError):
        return "out of memory"
    where = f": {error.filename}" if error.filename is not None else ""
    return plain_text(f"{error.strerror or error}{where}")


def _crash_file(text: str) -> str | None:
    """Write the traceback to a private temporary file. Return its path, or None on failure."""
    import platform
    import tempfile
    import time

    from graft.storage.lock import format_command
    from graft.version import __version__

    head = f"graft {__version__}, Python {platform.python_version()}, {platform.platform()}\n"
    try:
        handle, path = tempfile.mkstemp(prefix=time.strftime("graft-crash-%Y%m%d-%H%M%S-"), suffix=".txt")
        with os.fdopen(handle, "w", encoding="utf-8", errors="backslashreplace") as file:
            file.write(head + f"command: {format_command(sys.argv)}\n\n" + text)
    except OSError:
        return None
    return path
