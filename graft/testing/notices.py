"""Notices about simulations with real tasks: the data that they exposed, and what they did not test.

They are not warnings, which would fail a suite that runs with `-W error`. The pytest plugin shows them in its terminal
summary. It imports this module wherever Graft is installed, so this module imports nothing else of Graft.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

_collectors: list[list[str]] = []


@contextmanager
def collect_notices() -> Iterator[list[str]]:
    """Yield a list that receives the notices of the block."""
    _collectors.append([])
    try:
        yield _collectors[-1]
    finally:
        _collectors.pop()


def report_notice(notice: str) -> None:
    """Pass a notice to the innermost collector, or print it if there is none."""
    if _collectors:
        _collectors[-1].append(notice)
    else:
        print(f"graft: {notice}", file=sys.stderr)
