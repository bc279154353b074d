"""Terminal capabilities, and the functions through which all output is written.

Text from steps, files and users may contain control sequences, so `sanitize` escapes every non-printable character. To
survive this, `Paint` marks Graft's own styles with Unicode noncharacters, which `sanitize` then converts to ANSI
sequences.

Colour follows `NO_COLOR` (https://no-color.org), then `FORCE_COLOR`, then whether the stream is a terminal.
"""

from __future__ import annotations

import codecs
import io
import os
import re
import sys
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import IO, Any, Final

from graft.utilities.safe_text import UNSAFE, json_text, plain_text

CODES: dict[str, int] = {
    "bold": 1,
    "dim": 2,
    "red": 31,
    "green": 32,
    "yellow": 33,
    "blue": 34,
    "magenta": 35,
    "cyan": 36,
}

OUTPUT: Final = "standard output"
"""The `filename` of an OSError raised while writing to standard output."""


_MARKS = {chr(0xFDD0 + at): str(code) for at, code in enumerate(CODES.values())}
_MARK_OF = dict(zip(CODES, _MARKS, strict=True))
_END = "\ufdef"
_STYLED = re.compile(f"([{''.join(_MARKS)}]+)([^{''.join(_MARKS)}{_END}]*){_END}")


def sanitize(text: str, *, color: bool = True) -> str:
    """Escape control characters, and convert `Paint` markers to ANSI colours, or drop them unless `color`."""
    if UNSAFE.search(text) is None:
        return text
    parts, at = [], 0
    for match in _STYLED.finditer(text):
        inner = plain_text(match[2])
        codes = ";".join(_MARKS[mark] for mark in match[1])
        parts += [plain_text(text[at : match.start()]), f"\x1b[{codes}m{inner}\x1b[0m" if color else inner]
        at = match.end()
    return "".join([*parts, plain_text(text[at:])])


def _escape_unknown(error: UnicodeError) -> tuple[str, int]:
    if not isinstance(error, UnicodeEncodeError):
        raise error
    return json_text(error.object[error.start : error.end], ascii=True), error.end


ESCAPE = "graft.escape"  # a codec error handler that writes unencodable characters as JSON escapes
codecs.register_error(ESCAPE, _escape_unknown)


def is_utf8(stream: IO[Any] | None) -> bool:
    try:
        return codecs.lookup(getattr(stream, "encoding", None) or "ascii").name in ("utf-8", "utf-8-sig")
    except LookupError:
        return False


class Paint:
    """A callable that styles text if colour is enabled: `paint("ok", "green", "bold")`."""

    def __init__(self, on: bool) -> None:
        self.on = on

    @classmethod
    def of(cls, stream: IO[Any] | None) -> Paint:
        return cls(has_color(stream, os.environ))

    def __call__(self, text: str, *names: str) -> str:
        if not self.on or not names or not text:
            return text
        return f"{''.join(_MARK_OF[name] for name in names)}{plain_text(text)}{_END}"

    def adopt(self, text: str) -> str:
        """Convert the ANSI colours in already sanitized text to style markers."""
        return re.sub(r"\x1b\[(?:([1-9][0-9;]*)|0)m", _adopted, text) if self.on else text


def _adopted(match: re.Match[str]) -> str:
    marks = {code: mark for mark, code in _MARKS.items()}
    return "".join(marks[code] for code in match[1].split(";")) if match[1] else _END


def has_color(stream: IO[Any] | None, environment: Mapping[str, str]) -> bool:
    if environment.get("NO_COLOR"):
        return False
    if environment.get("FORCE_COLOR", "0") not in ("", "0"):
        return True
    return is_terminal(stream) and environment.get("TERM") != "dumb"


def is_terminal(stream: IO[Any] | None) -> bool:
    try:
        return stream is not None and stream.isatty()
    except ValueError:  # closed
        return False


def supports_unicode(stream: IO[Any] | None) -> bool:
    """Return whether `stream` can encode the status symbols."""
    try:
        "✓✗●◌│".encode(getattr(stream, "encoding", None) or "ascii")
    except UnicodeEncodeError, LookupError:
        return False
    return True


def width(stream: IO[Any] | None, default: int = 100) -> int:
    """Return `COLUMNS` if it is set, else the terminal width, else `default`."""
    if os.environ.get("COLUMNS", "").isdecimal():
        return max(20, int(os.environ["COLUMNS"]))
    if stream is None or not is_terminal(stream):
        return default
    try:
        return max(20, os.get_terminal_size(stream.fileno()).columns or default)
    except OSError, ValueError:
        return default


def wrap_text(text: str, columns: int | None) -> list[str]:
    """Wrap `text` to `columns` without dropping characters. None disables wrapping."""
    if columns is None or len(text) <= columns:
        return [text]
    return textwrap.wrap(text, max(20, columns), drop_whitespace=False, replace_whitespace=False) or [text]


class OutputClosed(BrokenPipeError):
    """Ends a command that only prints, once its output has no reader. See `stop_when_output_closes`."""


_stops_with_output = False


def stop_when_output_closes() -> None:
    """Let a command end successfully when its reader does. Only for long listings, whose exit code is no verdict."""
    global _stops_with_output
    _stops_with_output = True


@contextmanager
def tolerate_closed_pipes() -> Iterator[None]:
    """Discard output that has lost its reader, so that a command still does its work and returns its own exit code.

    This acts beneath the streams' buffers, and so includes Click and the `print` calls of simulated tasks.
    """
    global _stops_with_output
    buffers = (getattr(stream, "buffer", None) for stream in (sys.stdout, sys.stderr))
    files = {file for buffer in buffers if isinstance(file := getattr(buffer, "raw", buffer), io.FileIO)}
    for file in files:
        vars(file)["write"] = partial(_write_or_discard, file)
    try:
        yield
    finally:
        _stops_with_output = False
        silence_broken_pipes()
        for file in files:
            vars(file).pop("write", None)


def _write_or_discard(file: io.FileIO, data: bytes) -> int:
    try:
        return io.FileIO.write(file, data)
    except BrokenPipeError:
        _discard_output(file)
        return len(data)


def _discard_output(stream: IO[Any]) -> None:
    redirect_to_devnull(stream)
    if _stops_with_output and stream.fileno() != 2:
        raise OutputClosed from None


def silence_broken_pipes() -> None:
    """Redirect streams without a reader to /dev/null, so that the last flush at exit does not fail either."""
    for stream in (sys.stdout, sys.stderr):
        try:
            if stream is not None:
                stream.flush()
        except BrokenPipeError:
            redirect_to_devnull(stream)
        except OSError, ValueError:
            continue


def redirect_to_devnull(stream: IO[Any]) -> None:
    """Redirect a stream to /dev/null, including its buffered output."""
    with suppress(OSError, ValueError):  # a stream without a descriptor
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, stream.fileno())
        os.close(devnull)


def clear() -> None:
    """Clear the screen if standard output is a terminal."""
    if is_terminal(sys.stdout):
        sys.stdout.write("\x1b[H\x1b[J")


def flush() -> None:
    if sys.stdout is not None:
        try:
            sys.stdout.flush()
        except OSError as error:
            _handle_output_error(error)


def _write(text: str) -> None:
    try:
        sys.stdout.write(text)
    except OSError as error:
        _handle_output_error(error)


def _handle_output_error(error: OSError) -> None:
    if not isinstance(error, BrokenPipeError):
        error.filename = OUTPUT
        raise error
    _discard_output(sys.stdout)  # while steps run, this is a duplicate that `tolerate_closed_pipes` has not seen


def _sanitize_for(stream: IO[Any], text: str) -> str:
    """Sanitize `text` for `stream`, skipping colour detection for plain text."""
    return text if UNSAFE.search(text) is None else sanitize(text, color=has_color(stream, os.environ))


def out(text: str = "") -> None:
    """Print a line to standard output."""
    if sys.stdout is not None:
        _write(_sanitize_for(sys.stdout, text) + "\n")


def out_chunk(text: str, *, raw: bool = False) -> None:
    """Print without a newline. `raw` text is sanitized only if standard output is a terminal."""
    if sys.stdout is not None:
        is_raw = raw and not is_terminal(sys.stdout)
        _write(text if is_raw else _sanitize_for(sys.stdout, text))


def out_document(text: str, *, raw: bool = False) -> None:
    """Print the content of a file. It is UTF-8 in every locale, because escapes would change its meaning."""
    if (reconfigure := getattr(sys.stdout, "reconfigure", None)) is not None and not is_terminal(sys.stdout):
        reconfigure(encoding="utf-8", errors=ESCAPE)
    out_chunk(text, raw=raw)


def note(text: str = "", end: str = "\n") -> None:
    """Print a status message to standard error.

    If the write fails, this and all later messages are discarded and the command continues.
    """
    if sys.stderr is not None:
        try:
            sys.stderr.write(_sanitize_for(sys.stderr, text) + end)
            sys.stderr.flush()
        except OSError:
            redirect_to_devnull(sys.stderr)


def to_json(record: Any) -> str:
    import msgspec

    return msgspec.json.encode(record).decode()


def out_json(record: Any) -> None:
    """Print a record as one line of JSON, and flush."""
    out_values([to_json(record)])


def out_values(texts: Iterable[str]) -> None:
    """Print JSON strings, one per line, and flush."""
    if sys.stdout is not None:
        for text in texts:
            out_value(text)
        flush()


def out_value(text: str) -> None:
    """Print a JSON string. Consumers assume UTF-8, so any other encoding is restricted to ASCII."""
    if sys.stdout is not None:
        _write(json_text(text, ascii=not is_utf8(sys.stdout)) + "\n")


def warn(text: str) -> None:
    note(f"{Paint.of(sys.stderr)('warning:', 'yellow', 'bold')} {text}")
