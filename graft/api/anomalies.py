"""The comparison of a run with earlier runs of its flow. See `graft.api.inspection.AssessmentQuery`."""

from __future__ import annotations

from typing import Final

from attrs import frozen

SLOW_STEP: Final = "slow_step"
RESULT_SIZE: Final = "result_size"
ITEM_COUNT: Final = "item_count"
FAILURE_RATE: Final = "failure_rate"
KINDS: Final = (SLOW_STEP, RESULT_SIZE, ITEM_COUNT, FAILURE_RATE)


@frozen
class Anomaly:
    """A measurement far outside its baseline. A run has at most one per kind and node.

    Attributes:
        kind: `slow_step`, `result_size`, `item_count` or `failure_rate`.
        node: The path of the node, without item keys. Empty for `failure_rate`.
        path: The path of the node's most extreme step.
        value: Milliseconds, bytes, items or percent, depending on `kind`.
        usual: The baseline, in the same unit.
        is_running: True if a slow attempt has not finished.
    """

    kind: str
    node: str
    path: str
    value: int
    usual: int
    message: str
    is_running: bool = False


@frozen
class RunAssessment:
    """A run's anomalies and its estimated time remaining.

    Attributes:
        remaining_ms: None unless the run is progressing as usual and its remaining steps have baselines.
        baseline_runs: The number of runs that it was compared with, or 0 if there are too few.
        is_partial: True if the run is so large that only its first steps were compared.
    """

    anomalies: tuple[Anomaly, ...] = ()
    remaining_ms: int | None = None
    baseline_runs: int = 0
    is_partial: bool = False
