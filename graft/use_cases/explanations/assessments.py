"""Anomalies and time estimates, as an optional addition to the view of a run."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import asdict

from graft.api.inspection import AssessmentQuery, RunAssessment
from graft.api.protocol import RunReader
from graft.errors import UsageError


async def fetch_assessment(source: RunReader, run_id: str, warn: Callable[[str], None]) -> RunAssessment:
    """Return a run's assessment, which is empty if the server is too old for the query, or if it fails."""
    try:
        return await source.inspect(AssessmentQuery(run_id))
    except UsageError:
        return RunAssessment()
    except Exception as error:  # an unreadable earlier run must not hide this one
        warn(f"cannot check run {run_id} for anomalies: {error}")
        return RunAssessment()


def assessment_fields(assessment: RunAssessment) -> dict[str, Any]:
    """Return the fields to add to a run's JSON record: none until the flow has a baseline."""
    return {"assessment": asdict(assessment)} if assessment.baseline_runs else {}
