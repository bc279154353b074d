"""`graft replay` of an async flow: its function runs in this process, with the recorded results and today's code."""

from __future__ import annotations

import traceback
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from graft.api import exit_codes
from graft.api.bundles import is_directory_base
from graft.api.inspection import TrialInput
from graft.api.json_records import walk_steps
from graft.api.runs import RunView
from graft.apps.app import App
from graft.apps.trials import Code, FlowFiles, open_trials
from graft.async_flows.specs import without_derived
from graft.cli.read_session import open_sources, run_async
from graft.cli.render.terminal import note, out, out_json
from graft.cli.replay_console import ReplayConsole
from graft.errors import GraftError, UsageError
from graft.plan import ErrorRecord
from graft.plan.apps import REPLAY, split_app_base
from graft.plan.calls import NewCall, decode_activation
from graft.plan.tags import displayed
from graft.programs.dag_builder import python_target
from graft.statuses import FINAL
from graft.use_cases.connections.location import Location
from graft.usercode.by_value.files import targets_in
from graft.usercode.environments.flow_base import base_directory
from graft.utilities.exception_groups import first_error
from graft.worker.assignment import Outcome
from graft.worker.logs.redaction import Redactor
from graft.worker.logs.tracebacks import user_traceback


class _Ending(NamedTuple):
    """The outcome of a replay. `outcome` and `value` are for `--json`."""

    outcome: str
    value: Any
    text: str


def replay_function(
    view: RunView, location: Location, console: ReplayConsole, code: Code, step: str, *, pdb: bool, as_json: bool
) -> int:
    """Replay the async flow that contains `step`, or else the run's failure. Return the exit code."""
    failure = view.error or next(filter(None, (s.error for s in walk_steps(view.steps) if s.status not in FINAL)), None)
    step = step or ("" if failure is None else _origin(failure))
    inputs: list[TrialInput] = []
    raised: list[BaseException] = []

    async def main() -> Outcome:
        async with open_sources(location) as open_reader, open_trials(code, open_reader) as trials:

            async def read_page(start: int, *, as_recorded: bool) -> TrialInput:
                # A data directory is not kept open, because its store could not reuse space during a long prompt.
                with open_reader() as reader:
                    inputs[:] = [await reader.trial_input(view.run_id, 0, start, step, as_recorded)]
                console.redactor = Redactor(inputs[0].hidden)
                return inputs[0]

            trials.worker.debug_flows(raised.append)
            outcome = await trials.replay(partial(read_page, as_recorded=True))
            has_diverged = outcome.adds is None and outcome.error is not None and outcome.error.type == REPLAY
            if has_diverged and failure is not None and failure.type != REPLAY and not console.has_quit:
                # A fix may well change the call that has failed, or the cleanup after it.
                note("the code differs from the history; replaying up to the failure, as a retry would")
                outcome = await trials.replay(partial(read_page, as_recorded=False))
            return outcome

    with console.installed():
        outcome = run_async(main)
    if console.has_quit:
        return exit_codes.INTERRUPTED
    function = inputs[0].function
    if isinstance(code, FlowFiles) and not code.target and targets_in(function.node.decode()):
        note("this is the code that the run's script or notebook has sent; to replay edits, pass `--flow FILE:NAME`")
    error = raised[-1] if raised and outcome.status == "failed" and outcome.adds is not None else None
    ending = _describe(outcome, error)
    if as_json:
        record = {"run_id": view.run_id, "path": function.path, "outcome": ending.outcome, "value": ending.value}
        out_json(console.redactor.value(record))
    else:
        sub_flow = function.path.rpartition("/")[0]
        subject = f"the sub-flow {sub_flow} of {view.run_id}" if sub_flow else view.run_id
        out(console.redactor.excerpt(f"{subject} {ending.text}"))
    if pdb and error is not None:
        console.reset()
        console.interaction(None, user_traceback(first_error(error)) or user_traceback(error) or error.__traceback__)
    return exit_codes.FAILED if outcome.status == "failed" else exit_codes.SUCCEEDED


def find_code(view: RunView, app: App | None, flow: str | None) -> Code:
    """Return the named code, or else the directory in which a run has run or the current one. Raises UsageError."""
    release = split_app_base(view.flow_base)
    if release is not None:
        if app is None or app.name != release.app or flow:
            hint = "name its code with `--app MODULE:APP`"
            raise UsageError(f"run {view.run_id} belongs to the app {release.app}", hint=hint)
        return app._worker_spec(None, is_guarded=True)
    if app is not None:
        raise UsageError(f"run {view.run_id} does not belong to an app", hint="omit --app")
    if flow:
        if (target := python_target(flow)) is None or not target.name:
            raise UsageError(f"{flow} does not name a flow", hint="for example, `--flow shop.py:order`")
        return FlowFiles(target.base.resolve(), f"{target.module}:{target.name}")
    directory = Path(base_directory(view.flow_base))
    return FlowFiles(directory if is_directory_base(view.flow_base) and directory.is_dir() else Path.cwd())


def _origin(error: ErrorRecord) -> str:
    """Return the path of the innermost step that has raised an error. Its callers have only passed that on."""
    return next((_origin(cause) for cause in error.cause if cause.title == error.title), error.node)


def _describe(outcome: Outcome, raised: BaseException | None) -> _Ending:
    """Describe the outcome of a trial. Raises GraftError if the function could not be replayed at all."""
    error = outcome.error
    if outcome.adds is None:
        error = error or ErrorRecord(outcome.status, "it was interrupted")
        if error.type != REPLAY:
            raise GraftError(f"the replay has stopped: {error.title}", hint=error.detail or None)
        return _Ending("differs", error.title, f"cannot continue with this code: {error.title}\n{error.detail}".strip())
    if error is not None:
        lines = [error.title] if raised is None else traceback.format_exception(None, raised, user_traceback(raised))
        return _Ending("exception", error.as_table(), f"raises an exception:\n{''.join(lines).rstrip()}")
    activation = decode_activation(outcome.adds)
    if outcome.status == "succeeded":
        value = displayed(msgspec.json.decode(outcome.value or b"null"))
        if activation.restarts:
            return _Ending("restart", value, f"restarts with {msgspec.json.encode(value).decode()}")
        return _Ending("result", value, f"returns {msgspec.json.encode(value).decode()}")
    if outcome.status == "cancelled":
        return _Ending("cancelled", None, "ends as cancelled")
    if not activation.calls:
        return _Ending("waiting", activation.waits_at, f"matches its history, and waits at {activation.waits_at}")
    calls = list(map(_call_record, activation.calls))
    lines = ["matches its history, and next calls:"]
    for call in calls:
        summary = "" if call["arguments"] else f"({call['summary']})"
        lines.append(f"  {call['name']}{summary} at {call['line']}")
        lines += (f"    {name} = {msgspec.json.encode(value).decode()}" for name, value in call["arguments"].items())
    return _Ending("calls", calls, "\n".join(lines))


def _call_record(new: NewCall) -> dict[str, Any]:
    arguments = without_derived(displayed(msgspec.json.decode(new.arguments)))
    return {"name": new.call.name, "summary": new.call.summary, "line": new.call.line, "arguments": arguments}
