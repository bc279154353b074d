"""Collection and rendering of compiler diagnostics, in the style of rustc.

A `DiagnosticReport` collects the diagnostics of one source. Locations are resolved lazily, because finding the columns
of a key costs more than compiling.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Iterable, Sequence
from typing import Any, Literal, Protocol

import msgspec
from attrs import define, evolve, field, frozen

from graft_dsl.suggest import closest

Severity = Literal["error", "warning"]
Part = Literal["key", "value"]
At = Any
"""An opaque location, resolved by its `SourceText`. For TOML, a key path."""

NoteAt = tuple[str, At, Part, "SourceText | None"] | str
"""A note, optionally with an unresolved location. A source of None means the diagnostic's source."""

MAX_SHOWN = 100  # diagnostics shown per file
MAX_STORED = 10 * MAX_SHOWN  # diagnostics stored per file
MAX_SUGGESTIONS = 2 * MAX_SHOWN  # stop computing suggestions after this many errors
OVERFLOW_CODE = "GR008"
STRICT_CODES = frozenset({"GR126", "GR218", "GR226", "GR227", "GR228", "GR229", "GR310", "GR509"})
"""The errors about a flow that could run, but not as it says.

They are warnings in what a run that is not strict (`Meta.is_strict`) compiles, since that run has to finish.
"""
WINDOW = 110  # maximum width of a source excerpt


@frozen
class SourceLocation:
    """A source span. Lines and columns are 1-based and count characters; `end_column` is exclusive."""

    file: str
    line: int
    column: int
    end_column: int
    source_line: str = ""


class SourceText(Protocol):
    """A source that can resolve locations."""

    @property
    def name(self) -> str: ...

    def locate(self, at: At, part: Part, span: tuple[int, int] | None) -> SourceLocation:
        """Resolve `at`, optionally narrowed to the offsets `span` within its string value."""
        ...


@frozen
class Note:
    """Additional context for a diagnostic, with an optional source excerpt."""

    message: str
    place: SourceLocation | None = None


@frozen
class Diagnostic:
    """An error or warning. Lines and columns are 1-based and count characters; `end_column` is exclusive."""

    code: str
    message: str
    file: str
    line: int
    column: int
    end_column: int
    source_line: str = ""
    wanted: str | None = None
    got: str | None = None
    suggestion: str | None = None
    notes: tuple[Note, ...] = ()
    severity: Severity = "error"
    label: str | None = None  # shown next to the caret


class _Pending(msgspec.Struct, frozen=True):
    code: str
    message: str
    at: At
    part: Part
    span: tuple[int, int] | None
    expected: str | None
    got: str | None
    suggestion: str | None
    notes: tuple[NoteAt, ...]
    severity: Severity
    label: str | None


@define
class DiagnosticReport:
    """The diagnostics of one source. To bound memory, only the first MAX_STORED are stored."""

    source: SourceText
    pending: list[_Pending] = field(factory=list)
    errors: int = 0  # without those of `STRICT_CODES`, after which the analysis goes on as usual
    has_strict_error: bool = False
    uncounted: int = 0  # diagnostics beyond MAX_STORED

    @property
    def full(self) -> bool:
        """True if further diagnostics are only counted."""
        return len(self.pending) >= MAX_STORED

    def error(
        self,
        code: str,
        message: str,
        at: At,
        *,
        part: Part = "value",
        span: tuple[int, int] | None = None,
        expected: str | None = None,
        got: str | None = None,
        suggestion: str | None = None,
        notes: Iterable[NoteAt] = (),
        severity: Severity = "error",
        label: str | None = None,
    ) -> None:
        if code in STRICT_CODES:
            self.has_strict_error = True
        elif severity == "error":
            self.errors += 1
        if self.full:
            self.uncounted += 1
            return
        self.pending.append(
            _Pending(code, message, at, part, span, expected, got, suggestion, tuple(notes), severity, label)
        )

    def closest(self, name: str, known: Iterable[str]) -> str | None:
        """Suggest a spelling for `name`, unless there are too many errors for that to be worth the time."""
        return None if self.errors > MAX_SUGGESTIONS else closest(name, known)

    def warning(self, code: str, message: str, at: At, **more: Any) -> None:
        self.error(code, message, at, severity="warning", **more)

    def diagnostics(self, *, is_strict: bool = True) -> list[Diagnostic]:
        """Return the first MAX_SHOWN distinct diagnostics in source order, followed by a count of the rest."""
        unique = {self._diagnostic(pending, is_strict=is_strict): None for pending in self.pending}
        name = self.source.name
        ordered = sorted(
            unique,
            key=lambda diagnostic: (
                diagnostic.file != name,
                diagnostic.file,
                diagnostic.line,
                diagnostic.column,
                diagnostic.code,
                diagnostic.message,
            ),
        )
        hidden = len(ordered) - MAX_SHOWN + self.uncounted
        if hidden <= 0:
            return ordered
        severity: Severity = "error" if self.errors or (is_strict and self.has_strict_error) else "warning"
        first_hidden = ordered[min(MAX_SHOWN, len(ordered) - 1)]
        extra = evolve(
            first_hidden,
            code=OVERFLOW_CODE,
            message=f"and {hidden:,} more problems; the next one is here",
            severity=severity,
            wanted=None,
            got=None,
            suggestion=None,
            notes=(),
            label=None,
        )
        return [*ordered[:MAX_SHOWN], extra]

    def _diagnostic(self, pending: _Pending, *, is_strict: bool) -> Diagnostic:
        severity = pending.severity
        if pending.code in STRICT_CODES:
            severity = "error" if is_strict else "warning"
        location = self.source.locate(pending.at, pending.part, pending.span)
        notes = tuple(
            Note(note)
            if isinstance(note, str)
            else Note(note[0], (note[3] or self.source).locate(note[1], note[2], None))
            for note in pending.notes
        )
        return Diagnostic(
            code=pending.code,
            message=pending.message,
            file=location.file,
            line=location.line,
            column=location.column,
            end_column=location.end_column,
            source_line=location.source_line,
            wanted=pending.expected,
            got=pending.got,
            suggestion=pending.suggestion,
            notes=notes,
            severity=severity,
            label=pending.label,
        )


_STYLES = {"error": "1;31", "warning": "1;33", "frame": "1;34", "help": "1;32", "plain": "1"}


def render(diagnostics: Sequence[Diagnostic], color: bool = False) -> str:
    """Format diagnostics for a terminal, followed by a summary line."""

    def paint(text: str, style: str) -> str:
        return f"\x1b[{_STYLES[style]}m{text}\x1b[0m" if color and text else text

    blocks = [_render_one(diagnostic, paint) for diagnostic in diagnostics]
    return "\n\n".join([*blocks, paint(_summary(diagnostics), "plain")])


def _summary(diagnostics: Sequence[Diagnostic]) -> str:
    shown = [diagnostic for diagnostic in diagnostics if diagnostic.code != OVERFLOW_CODE]
    errors = sum(diagnostic.severity == "error" for diagnostic in shown)
    counts = [(errors, "error"), (len(shown) - errors, "warning")]
    text = " and ".join(f"{count} {word}{'s' * (count != 1)}" for count, word in counts if count)
    first = next((diagnostic.code for diagnostic in shown if diagnostic.severity == "error"), None)
    extra = " of many" if len(shown) < len(diagnostics) else ""
    return f"{text or 'no problems'}{extra}" + (f"; run `graft explain {first}` for details" if first else "")


def _render_one(diagnostic: Diagnostic, paint: Any) -> str:
    note_lines = [note.place.line for note in diagnostic.notes if note.place]
    gutter = len(str(max([diagnostic.line, *note_lines])))
    bar = " " * gutter + paint(" |", "frame")
    head = paint(f"{diagnostic.severity}[{diagnostic.code}]", diagnostic.severity) + paint(
        f": {_escape(diagnostic.message)}", "plain"
    )
    location = SourceLocation(
        diagnostic.file, diagnostic.line, diagnostic.column, diagnostic.end_column, diagnostic.source_line
    )
    lines = [head, *_excerpt(location, gutter, paint, diagnostic.severity, diagnostic.label)]
    facts = (("expected", diagnostic.wanted), ("got", diagnostic.got), ("help", diagnostic.suggestion))
    details = [(word, text) for word, text in facts if text]
    if details or any(note.place is None for note in diagnostic.notes):
        lines.append(bar)
    for word, text in details:
        style = "help" if word == "help" else "plain"
        lines += _render_detail(gutter, word, text, paint, style)
    for note in diagnostic.notes:
        lines += _render_detail(gutter, "note", note.message, paint, "plain")
        if note.place is not None:
            lines += _excerpt(note.place, gutter, paint, "frame")
    return "\n".join(lines)


def _render_detail(gutter: int, word: str, text: str, paint: Any, style: str) -> list[str]:
    first, *rest = map(_escape, text.split("\n"))
    indent = " " * (gutter + 3 + len(word) + 2)
    return [f"{' ' * gutter} {paint('=', 'frame')} {paint(word, style)}: {first}", *(indent + line for line in rest)]


def _excerpt(location: SourceLocation, gutter: int, paint: Any, style: str, label: str | None = None) -> list[str]:
    arrow = " " * gutter + paint("-->", "frame") + f" {_escape(location.file)}:{location.line}:{location.column}"
    if not location.source_line.strip():
        return [arrow]
    line, start, end = _window(location)
    line = "".join(c if c.isprintable() or c == "\t" else "\ufffd" for c in line)
    pad = "".join("\t" if c == "\t" else " " * _width(c) for c in line[:start])
    carets = "^" * max(1, sum(_width(c) for c in line[start:end])) + (f" {label}" if label else "")
    return [
        arrow,
        " " * gutter + paint(" |", "frame"),
        paint(f"{location.line:>{gutter}} |", "frame") + f" {line}",
        " " * gutter + paint(" |", "frame") + f" {pad}{paint(carets, style)}",
    ]


def _window(location: SourceLocation) -> tuple[str, int, int]:
    """Crop a long line around the span, and return it with the adjusted offsets."""
    line, start, end = location.source_line, location.column - 1, location.end_column - 1
    if len(line) <= WINDOW:
        return line.rstrip(), start, end
    first = max(0, min(start - WINDOW // 3, len(line) - WINDOW))
    shown = line[first : first + WINDOW].rstrip()
    left, right = ("…" if first else ""), ("…" if first + WINDOW < len(line) else "")
    shift = len(left) - first
    return left + shown + right, start + shift, min(end + shift, len(left) + len(shown))


def _escape(text: str) -> str:
    """Escape terminal control characters and bidirectional overrides."""
    return text if text.isprintable() else "".join(c if c.isprintable() else f"\\u{ord(c):04x}" for c in text)


def _width(char: str) -> int:
    if unicodedata.combining(char):
        return 0
    return 2 if unicodedata.east_asian_width(char) in "WF" else 1
