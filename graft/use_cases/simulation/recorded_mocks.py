"""Mocks taken from a recorded run, and the JSON file that stores them.

Secrets are removed on extraction rather than on saving, so a run and its file give identical simulations.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated, Any, Final, Literal

import msgspec
from attrs import evolve
from msgspec import UNSET
from msgspec.structs import replace

from graft.api.json_records import walk_steps
from graft.api.runs import RunView, StepView, active_ms
from graft.api.validation import validate_values
from graft.errors import InvalidParams, UsageError
from graft.formatting import join_names
from graft.plan import Plan
from graft.plan.actions import TASK_KINDS, WaitAction
from graft.plan.calls import is_function
from graft.plan.sim_settings import CallResults, Mock, Simulation, mock_table
from graft.plan.tags import displayed
from graft.plan.types import Type, optional, problems
from graft.plan.validators import is_validator, validator_name, without_validators
from graft.platform.files import MAX_BYTES
from graft.sim.flow.invariants import planned_steps
from graft.sim.flow.replay import RunRecording
from graft.sim.flow.steps import known_name, step_name
from graft.use_cases.explanations.credentials import is_credential_name, mask_credentials
from graft.use_cases.files import read_text, replace_file
from graft.worker.secrets import SecretResolver

YEAR_MS: Final = 365 * 86_400_000
MAX_RESULT_BYTES: Final = 4 << 20  # per node; simulated results are never spilled, so they must fit in a log entry
RECORD_AGAIN: Final = "record it again with `graft sim FLOW --from RUN --save-mocks FILE`"


class RecordedStep(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The result, state update and duration of a step, as far as the run recorded them."""

    result: Any = UNSET
    state: dict[str, Any] | None = None
    duration_ms: Annotated[int, msgspec.Meta(ge=0, le=YEAR_MS)] | None = None


class RecordedMocks(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The params of a run and its steps by path. `concurrency` is its peak number of running steps."""

    version: Literal[1]
    flow: str
    params: dict[str, Any]
    steps: dict[str, RecordedStep]
    concurrency: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)] = 1


def load_mocks(file: str | Path) -> RecordedMocks:
    """Read a mocks file. Raises UsageError."""
    try:
        return msgspec.json.decode(read_text(Path(file)), type=RecordedMocks)
    except (ValueError, RecursionError) as error:
        raise UsageError(f"{file} is not a valid mocks file: {error}", hint=RECORD_AGAIN) from None


def save_mocks(file: str, mocks: RecordedMocks) -> None:
    """Write a mocks file. Raises UsageError."""
    if not file.lower().endswith(".json"):  # also protects a flow file that is named by mistake
        raise UsageError(f"the mocks file {file} must end in .json", hint="for example, --save-mocks mocks.json")
    data = msgspec.json.format(msgspec.json.encode(mocks)) + b"\n"
    if len(data) > MAX_BYTES:
        raise UsageError(f"the mocks exceed the limit of {MAX_BYTES >> 20} MiB", hint="record a smaller run")
    replace_file(Path(file), data.decode())


def apply_mocks(plan: Plan, simulation: Simulation, recorded: RecordedMocks) -> Simulation:
    """Fill in whatever `[sim]` leaves open. Raises UsageError if the recording does not fit the flow."""
    if recorded.flow != plan.name:
        hint = f"choose a run of `{plan.name}` from `graft runs`"
        raise UsageError(f"the recording is of the flow `{recorded.flow}`, not `{plan.name}`", hint=hint)
    mocks, planned = dict(simulation.mocks), planned_steps(without_validators(plan))
    for name, steps in _by_name(simulation, recorded).items():
        if name not in planned and not _is_call(simulation, name):
            continue  # The flow may have lost the step since the recording.
        mock, expected = mocks.get(name, Mock()), simulation.results.get(name, "any")
        action = planned[name].node.action if name in planned else None
        # An approval may have gained fields since the recording, so none of them is required.
        if isinstance(action, WaitAction) and not action.signal:
            expected = ("record", tuple((field.name, optional(field.type)) for field in action.fields))
        results = {
            path: step.result for path, step in steps.items() if step.result is not UNSET and mock.returns is None
        }
        _check_results(name, expected, results)
        if isinstance(action, WaitAction) and not action.signal:
            results = {path: _validated_form(action, path, result) for path, result in results.items()}
        mocks[name] = replace(
            mock,
            recorded=results,
            recorded_state={path: step.state for path, step in steps.items() if step.result is not UNSET},
            recorded_ms={path: step.duration_ms for path, step in steps.items() if step.duration_ms is not None},
        )
    params = {param.name: recorded.params[param.name] for param in plan.root.params if param.name in recorded.params}
    for name in params if not simulation.has_real_steps else ():  # otherwise the validator runs again
        if (step := recorded.steps.get(validator_name(name))) and step.result is not UNSET:
            params[name] = displayed(step.result)
    return evolve(simulation, mocks=mocks, params={**params, **simulation.params}, min_slots=recorded.concurrency)


def recording_notes(plan: Plan, simulation: Simulation, recorded: RecordedMocks) -> Iterator[str]:
    """Describe where a simulation departs from its recording. `simulation` holds the flow's own settings."""
    by_name, planned, mocks = _by_name(simulation, recorded), planned_steps(plan), simulation.mocks
    explicit = {name for name, mock in mocks.items() if mock.returns is not None or mock.latency_ms is not None}
    known = explicit | {
        name for name, steps in by_name.items() if any(step.result is not UNSET for step in steps.values())
    }
    tasks = {name for name, step in planned.items() if step.node.kind in (*TASK_KINDS, "wait")}
    tasks -= {name for name in tasks if is_validator(planned[name].node.name) or is_function(planned[name].node)}
    params = {f"params.{name}" for name in simulation.params.keys() & recorded.params.keys()}
    notes = {
        "[sim] overrides the recording of": (explicit & by_name.keys()) | params,
        "no result was recorded for": {name for name in tasks - known if not name.endswith((".undo", "/check"))},
        "the flow does not define the recorded": {
            name for name in by_name.keys() - planned.keys() if not _is_call(simulation, name)
        }
        | {f"params.{name}" for name in recorded.params.keys() - {param.name for param in plan.root.params}},
        "the recording does not supply the steps added by": {
            name for name in tasks if planned[name].node.expands and mocks.get(name, Mock()).next is None
        },
    }
    for text, names in notes.items():
        if names:
            yield f"{text} {join_names(sorted(names))}"


def _is_call(simulation: Simulation, name: str) -> bool:
    """Return whether an async flow may call a step that is not in the plan."""
    return isinstance(simulation.results, CallResults) and name in simulation.results


def _check_results(name: str, expected: Type, results: dict[str, Any]) -> None:
    hint = f"record another run, or set {mock_table(name)} returns = …"
    if len(msgspec.json.encode(results)) > MAX_RESULT_BYTES:
        raise UsageError(f"the recorded results of `{name}` exceed {MAX_RESULT_BYTES >> 20} MiB", hint=hint)
    for path, result in results.items():
        if errors := problems(expected, result):
            raise UsageError(f"the recorded result of `{path}` does not match its type: {errors[0]}", hint=hint)


def _validated_form(action: WaitAction, path: str, form: dict[str, Any]) -> dict[str, Any]:
    """Return the recorded fields that an approval still has. Raises UsageError if it would reject them."""
    fields = tuple(field for field in action.fields if field.name in form)
    try:
        values = {field.name: form[field.name] for field in fields}
        return validate_values(fields, values, f"invalid recorded answer for `{path}`:", "field")
    except InvalidParams as error:
        raise UsageError(error.message, hint=f"set {mock_table(step_name(path))} returns = …") from None


def _by_name(simulation: Simulation, recorded: RecordedMocks) -> dict[str, dict[str, RecordedStep]]:
    steps: dict[str, dict[str, RecordedStep]] = {}
    for path, step in recorded.steps.items():
        steps.setdefault(known_name(path, simulation.results), {})[path] = step
    return steps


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
