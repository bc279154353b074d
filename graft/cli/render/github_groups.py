"""Log groups and annotations for GitHub Actions.

Step output is wrapped in `::stop-commands::`, so that it cannot inject workflow commands. See
https://docs.github.com/actions/reference/workflow-commands-for-github-actions.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Iterator

from graft.plan import ErrorRecord
from graft.use_cases.explanations.failures import error_title
from graft.utilities.safe_text import one_line


def group(title: str, lines: Iterable[str]) -> Iterator[str]:
    """Wrap `lines` in a collapsible group."""
    token = secrets.token_hex(16)
    yield f"::group::{_escape(title)}"
    yield f"::stop-commands::{token}"
    yield from lines
    yield f"::{token}::"
    yield "::endgroup::"


def annotation(error: ErrorRecord, *, is_tolerated: bool = False) -> str:
    """Return an error annotation, or a warning if the error was tolerated."""
    title = _escape(error.node or "graft").replace(":", "%3A").replace(",", "%2C")
    return f"::{'warning' if is_tolerated else 'error'} title={title}::{_escape(error_title(error))}"


def _escape(text: str) -> str:
    return one_line(text).replace("%", "%25").replace("\r", "%0D").replace("\n", "%0A")
