"""The 64-bit limit on integers, shared by both front ends."""

from __future__ import annotations

from typing import Any

from graft.plan.quantities import MAX_INT64, MIN_INT64
from graft_dsl.diagnostics import At, DiagnosticReport


def report_large_integers(document: dict[str, Any], report: DiagnosticReport) -> None:
    """Report integers beyond TOML's 64 bits, and replace them with 1 so that checking can continue."""
    stack: list[tuple[tuple[str | int, ...], Any]] = [((), document)]
    while stack:
        path, container = stack.pop()
        for key, value in list(container.items() if isinstance(container, dict) else enumerate(container)):
            if isinstance(value, (dict, list)):
                stack.append(((*path, key), value))
            elif type(value) is int and not MIN_INT64 <= value <= MAX_INT64:
                container[key] = 1
                report_large(report, (*path, key))


def report_large(report: DiagnosticReport, at: At) -> None:
    report.error(
        "GR030",
        "this integer has more than 64 bits",
        at,
        expected=f"an integer from {MIN_INT64} to {MAX_INT64}",
        suggestion="quote it if you do not need arithmetic",
    )
