"""Quick fixes derived from the hints of diagnostics."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

from attrs import frozen

from graft_dsl.compiler import FlowAnalysis
from graft_dsl.diagnostics import Diagnostic

_DID_YOU_MEAN = re.compile(r"did you mean (?:`([^`]+)`|\"([^\"]+)\")\?")
_SNIPPET = re.compile(r"(?:use )?`([^`]+)`|(\"[^\"]*\"|\[.*\]|\{.*\})")


@frozen
class Fix:
    """An edit that replaces `text[start:end]` with `new`."""

    start: int
    end: int
    new: str


def find_fix(analysis: FlowAnalysis, diagnostic: Diagnostic) -> Fix | None:
    """Return the edit that `diagnostic` suggests, if applying it reduces the number of errors."""
    text = analysis.source.text
    line = sum(len(row) + 1 for row in text.split("\n")[: diagnostic.line - 1])
    start, end = line + diagnostic.column - 1, line + diagnostic.end_column - 1
    for new in _candidates(diagnostic.suggestion or "", text[start:end]):
        changed = analysis.with_text(text[:start] + new + text[end:])
        if changed.flow is not None and changed.errors < analysis.errors:
            return Fix(start, end, new)
    return None


def _candidates(suggestion: str, old: str) -> Iterator[str]:
    match = _DID_YOU_MEAN.search(suggestion) or _SNIPPET.fullmatch(suggestion)
    replacement = match and (match[1] or match[2])
    if not replacement:
        return
    if old[:1] in ("'", '"') and replacement[:1] not in ('"', "[", "{"):
        yield json.dumps(replacement)
    yield replacement
