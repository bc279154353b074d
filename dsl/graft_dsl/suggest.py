"""Spelling suggestions and formatting helpers for diagnostics."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from graft.utilities.suggestions import most_similar

MAX_CANDIDATES = 1000  # bounds the time spent on one suggestion
MAX_LENGTH = 100


def closest(name: str, known: Iterable[str]) -> str | None:
    """Return the other name most similar to `name`, ignoring case and `-` for `_`, or None if none is close."""
    if len(name) > MAX_LENGTH:
        return None
    max_length_difference = max(2, len(name) // 2)
    first = islice(known, MAX_CANDIDATES)
    names = [
        candidate
        for candidate in first
        if candidate != name and abs(len(candidate) - len(name)) <= max_length_difference
    ]
    folded = {candidate.lower().replace("-", "_"): candidate for candidate in reversed(names)}
    normalized = name.lower().replace("-", "_")
    if normalized in folded:
        return folded[normalized]
    similar = most_similar(normalized, folded, min_similarity=0.65)
    return None if similar is None else folded[similar]


def with_article(noun: str) -> str:
    return f"{'an' if noun[:1] in 'aeiou' else 'a'} {noun}"


def quoted(text: object, limit: int = 60) -> str:
    """Wrap `text` in backticks, escaping control characters and truncating it to `limit`."""
    shown = str(text)[: limit + 1]
    if not shown.isprintable():
        shown = "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in shown)
    return f"`{shown}`" if len(shown) <= limit else f"`{shown[: limit - 1]}…`"


def format_names(names: Iterable[str], last: str = "or", limit: int = 8) -> str:
    """Format names as "`a`, `b` or `c`"."""
    known = list(names)
    shown = [quoted(name) for name in known[: limit if len(known) > limit else None]]
    if len(known) > limit:
        shown.append(f"{len(known) - limit} more")
        return ", ".join(shown[:-1]) + " and " + shown[-1]
    return shown[0] if len(shown) == 1 else ", ".join(shown[:-1]) + f" {last} " + shown[-1] if shown else "nothing"
