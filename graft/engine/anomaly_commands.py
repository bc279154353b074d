"""The command that starts `anomaly` hooks, and its keys. See `graft.engine.anomalies`."""

from __future__ import annotations

from typing import Final

from graft.engine.command_base import Command
from graft.engine.records import ANOMALY, NONE, run_key, value_key

UNASSESSED: Final = (b"unassessed:", b"unassessed;")
"""The range of the `keys` table that lists the finished runs awaiting their final report."""


class ReportAnomalies(Command):
    """Start a run's `anomaly` hook for each `(id, JSON record)` that was not reported before. Idempotent."""

    tag = 92
    run_no: int
    generation: int
    plan: str  # hash
    anomalies: tuple[tuple[int, bytes], ...]
    is_final: bool  # the run had finished when it was assessed


def unassessed_key(run: int) -> bytes:
    return UNASSESSED[0] + run_key(run)


def anomaly_key(run: int, anomaly_id: int) -> bytes:
    """Return the key of a reported anomaly in `values`, and of its deduplication marker in `keys`."""
    return value_key(run, anomaly_id >> 32, anomaly_id & NONE, ANOMALY)
