"""Extraction of simulation mocks from a recorded run, with secrets removed."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import msgspec
from msgspec import UNSET

from graft.analysis.credentials import is_credential_name, mask_credentials
from graft.api.json_records import walk_steps
from graft.api.runs import RunView, StepView, active_ms
from graft.plan.actions import WaitAction
from graft.sdk.recorded_mocks import RecordedMocks, RecordedStep
from graft.sim.flow.invariants import planned_steps
from graft.sim.flow.replay import RunRecording
from graft.sim.flow.steps import step_name
from graft.worker.secrets import SecretResolver


def extract_mocks(recording: RunRecording) -> RecordedMocks:
    """Return the params, results and durations of a run. Its failures are omitted: the simulator injects its own."""
    view, redact = recording.view, _redactor(recording.view)
    planned, steps = planned_steps(view.plan), dict[str, RecordedStep]()
    for path, step in _recorded_steps(recording).items():
        name, result = step_name(path), step.result
        action = planned[name].node.action if name in planned else None
        if isinstance(action, WaitAction) and not action.signal and isinstance(result, dict):
            result = {field.name: result[field.name] for field in action.fields if field.name in result}
        if result is not UNSET:
            result = mask_credentials(result, redact, is_secret=isinstance(result, str) and is_credential_name(name))
        steps[_mask_path(path, redact, len(steps))] = RecordedStep(
            result, mask_credentials(step.state, redact), step.duration_ms
        )
    secret = {param.name for param in view.plan.root.params if param.secret or is_credential_name(param.name)}
    params = {name: value for name, value in view.params.items() if name not in secret or isinstance(value, bool)}
    return RecordedMocks(1, view.name, mask_credentials(params, redact), steps, dict(recording.slots)["*"])


def _recorded_steps(recording: RunRecording) -> dict[str, RecordedStep]:
    steps, stopped = dict[str, RecordedStep](), list[StepView]()
    for step in walk_steps(recording.view.steps):
        attempts = recording.attempts.get(step.path, ())
        last = attempts[-1] if attempts else recording.answers.get(step.path)
        if last is None:
            continue
        if step.status == "succeeded" and last.took_us is not None:
            data, update = recording.results.get(step.path, last.outcome.value), last.outcome.state
            is_cached = bool(attempts and last.outcome.source)
            steps[step.path] = RecordedStep(
                UNSET if data is None else msgspec.json.decode(data),
                msgspec.json.decode(update) if update else None,
                None if is_cached else last.took_us // 1000,
            )
        elif attempts and step.status in ("cancelled", "timed_out"):
            stopped.append(step)
    return steps | _lower_bounds(recording, stopped, steps)


def _lower_bounds(
    recording: RunRecording, stopped: list[StepView], finished: dict[str, RecordedStep]
) -> dict[str, RecordedStep]:
    """Return the durations of the stopped steps that had already outlasted all finished items of their node."""
    longest: dict[str, int] = {}
    for path, recorded in finished.items():
        longest[step_name(path)] = max(longest.get(step_name(path), 0), recorded.duration_ms or 0)
    bounds = {}
    for step in stopped:
        attempts = recording.attempts[step.path]
        took_ms = max(attempt.took_us or 0 for attempt in attempts) // 1000
        if len(attempts) == 1 and step.started_at is not None and step.ended_at is not None:
            took_ms = took_ms or active_ms(step.started_at, step.ended_at, recording.view.idle)
        if took_ms > longest.get(step_name(step.path), 0):
            bounds[step.path] = RecordedStep(duration_ms=took_ms)
    return bounds


def _mask_path(path: str, redact: Callable[[str], str], number: int) -> str:
    """Replace item keys that contain a credential with a unique number."""
    return path if mask_credentials(path, redact) == path else f"{step_name(path)}[masked-{number}]"


def _redactor(view: RunView) -> Callable[[str], str]:
    """Return a filter for the declared secrets that are available here. Workers redact results, but not params."""
    declared = {secret.name: secret for block in view.plan.blocks for secret in block.secrets}
    redactor = SecretResolver().redactor(declared, Path(view.flow_base), frozenset())
    return str if redactor is None else redactor.text
