"""TOML parsing, with limits on document size and integers."""

from __future__ import annotations

import re
from typing import Any

from graft.utilities.toml_parser import parse_toml
from graft_dsl.diagnostics import DiagnosticReport
from graft_dsl.toml.large_integers import report_large_integers
from graft_dsl.toml.locations import Offset, TomlSource

MAX_ENTRIES = 250_000  # keys and items: enough for 10,000 nodes, and about 200 MB to compile
_MAY_BE_LARGE = re.compile(r"[0-9A-Fa-f_]{16}")  # the shortest literal that can overflow 64 bits


def parse_document(source: TomlSource, report: DiagnosticReport) -> dict[str, Any] | None:
    """Parse the source, or report an error and return None."""
    try:
        document = parse_toml(source.text)
        if source.text.count("=") + source.text.count(",") > MAX_ENTRIES and _has_too_many(document):
            text = f"the file has more than {MAX_ENTRIES:,} keys and items"
            report.error("GR005", text, Offset(0, 1), suggestion="move the data into a file that a step reads")
            return None
        if _MAY_BE_LARGE.search(source.text):
            report_large_integers(document, report)
        return document
    except (RecursionError, ValueError) as error:
        from graft_dsl.toml.errors import report_parse_error

        report_parse_error(source, report, error)
    return None


def _has_too_many(document: dict[str, Any]) -> bool:
    count, stack = 0, list[Any]([document])
    while stack and count <= MAX_ENTRIES:
        container = stack.pop()
        count += len(container)
        items = container.values() if isinstance(container, dict) else container
        stack += [item for item in items if isinstance(item, (dict, list))]
    return count > MAX_ENTRIES
