"""The formatter behind `graft fmt`.

* Consecutive keys are aligned at `=`, as are their trailing comments.
* Blank lines are collapsed, and the file ends with one newline.
* Single-line lists and inline tables stay on one line. Others get one item per line.
* Comments, key order and quoting are preserved.

The output is parsed and compared with the input, so formatting cannot change a document's meaning.
"""

from __future__ import annotations

from graft.errors import InvalidFlow
from graft.utilities.toml_parser import parse_toml
from graft_dsl.diagnostics import DiagnosticReport, render
from graft_dsl.reader.files import normalize_source
from graft_dsl.toml.document import parse_document
from graft_dsl.toml.locations import TomlSource
from graft_dsl.toml.syntax import Blank, Comment, Header, Item, Key, Pair, Value, scan

INDENT = "  "
MAX_COMMENT_COLUMN = 100


def format_text(text: str, *, filename: str = "flow.toml") -> str:
    """Format TOML source. The operation is idempotent.

    Raises:
        InvalidFlow: If `text` is not valid TOML. Its diagnostics refer to `filename`.
    """
    source = TomlSource(filename, normalize_source(text))
    report = DiagnosticReport(source)
    document = parse_document(source, report)
    if document is None or report.errors:
        diagnostics = report.diagnostics()
        raise InvalidFlow(render(diagnostics), tuple(diagnostics))
    formatted = _Layout(source.text).document(list(scan(source.text)))
    assert repr(parse_toml(formatted)) == repr(document), "formatting changed the document"
    return formatted


class _Layout:
    """The formatter's state. `run` buffers the (keys, value, comment) rows that are aligned together."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.lines: list[str] = []
        self.run: list[tuple[str, str, str]] = []

    def document(self, items: list[Item]) -> str:
        for item in items:
            match item:
                case Pair():
                    self.pair(item)
                case Comment() if not item.own_line:
                    self.trailing(item)
                case _:
                    self.flush()
                    self.other(item)
        self.flush()
        while self.lines and not self.lines[-1]:
            self.lines.pop()
        return "\n".join(self.lines) + "\n" if self.lines else ""

    def pair(self, pair: Pair) -> None:
        value = self.value(pair.value, "")
        self.run.append((_keys(pair.keys), value, ""))
        if "\n" in value:
            self.flush()

    def trailing(self, comment: Comment) -> None:
        if self.run:
            keys, value, _ = self.run[-1]
            self.run[-1] = (keys, value, comment.text)
        else:
            self.lines[-1] += f"  {comment.text}"

    def other(self, item: Item) -> None:
        if isinstance(item, Header):
            opening, closing = ("[[", "]]") if item.array else ("[", "]")
            self.lines.append(f"{opening}{_keys(item.keys)}{closing}")
        elif isinstance(item, Comment):
            self.lines.append(item.text)
        elif isinstance(item, Blank) and self.lines and self.lines[-1]:
            self.lines.append("")

    def flush(self) -> None:
        """Align and write the buffered rows."""
        width = max((len(keys) for keys, _, _ in self.run), default=0)
        formatted = [(f"{keys:<{width}} = {value}", comment) for keys, value, comment in self.run]
        for start, end in _commented(formatted):
            column = max(len(line) for line, _ in formatted[start:end]) + 2
            for number in range(start, end):
                line, comment = formatted[number]
                gap = column - len(line) if column <= MAX_COMMENT_COLUMN else 2
                formatted[number] = (f"{line}{' ' * gap}{comment}", "")
        self.lines += [line for line, _ in formatted]
        self.run.clear()

    def value(self, value: Value, indent: str) -> str:
        """Format a value. Like the scanner, this uses one stack frame per nesting level."""
        if value.kind == "scalar":
            return self.text[value.start : value.end].rstrip()
        opening, closing = "[]" if value.kind == "array" else "{}"
        inner = indent + INDENT if value.multiline else indent
        parts: list[str] = []
        for item in value.items:
            if isinstance(item, Value):
                parts.append(self.value(item, inner) + ",")
            elif isinstance(item, Pair):
                parts.append(f"{_keys(item.keys)} = {self.value(item.value, inner)},")
            elif item.own_line or not parts:
                parts.append(item.text)
            else:
                parts[-1] += f"  {item.text}"
        if not parts:
            return opening + closing
        if value.multiline:
            lines = "".join(f"\n{inner}{part}" for part in parts)
            return f"{opening}{lines}\n{indent}{closing}"
        pad = " " if value.kind == "table" else ""
        return f"{opening}{pad}{' '.join(parts).removesuffix(',')}{pad}{closing}"


def _keys(keys: list[Key]) -> str:
    return ".".join(key.text for key in keys)


def _commented(lines: list[tuple[str, str]]) -> list[tuple[int, int]]:
    """Return the ranges of consecutive lines with trailing comments."""
    ranges: list[tuple[int, int]] = []
    for index, (_, comment) in enumerate(lines):
        if comment and ranges and ranges[-1][1] == index:
            ranges[-1] = (ranges[-1][0], index + 1)
        elif comment:
            ranges.append((index, index + 1))
    return ranges
