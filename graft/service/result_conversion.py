"""Conversion of the result in a user's resolution to the return type of the step's function.

An async flow, an undo and the caller of a background task get a stored result exactly, so plain JSON would reach them
as a dict where they expect a class. The result is converted before it is recorded, instead of by each of its readers.
So a wrong one can still be refused, and existing histories replay unchanged.

A DAG stores the JSON form of a result, which its readers convert. There, the result is only validated.

Only a worker knows the return type, and that of any release will do. Without one, JSON might be stored for good where a
class is expected, so it is refused. Null is the exception, because no conversion would change it.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from graft.engine.driver.host import Host
from graft.engine.driver.trials import trial_token
from graft.engine.records import Run, Step
from graft.errors import RunConflict, UsageError
from graft.plan import Node
from graft.plan.actions import PythonAction
from graft.plan.apps import NO_WORKER, RELEASE_NAME, app_base, release_of, split_app_base, split_slot_kind
from graft.plan.calls import is_function
from graft.plan.misspellings import describe_misspellings, find_misspellings_by_type
from graft.plan.types import problems
from graft.service.release_moves import current_base
from graft.service.resolution import ADD_RESULT_HINT

CONVERTER: Final = "graft.worker.python.resolutions:convert_resolution"
TIMEOUT_MS: Final = 120_000  # The worker may have to import the task first.
IGNORED_KEY: Final = "the result has a key that is ignored"


class Conversion(msgspec.Struct):
    """The verdict of `CONVERTER`. It is empty if the function declares no return type."""

    value: msgspec.Raw = msgspec.Raw()  # the stored form of the converted result
    problem: str = ""  # why the result does not match `returns`
    returns: str = ""
    warning: str = ""  # why the result cannot be converted, although it may be right
    ignored_key: str = ""  # describes a key that resembles an omitted field


class ConvertedResult(NamedTuple):
    """The value to record for a step, and a warning if it may not have the right type."""

    value: bytes | None
    warning: str = ""


async def convert_result(host: Host, step: Step, node: Node, value: bytes | None) -> ConvertedResult:
    """Convert the JSON that a user gives a step as its result.

    Raises:
        UsageError: If it does not match the return type.
        RunConflict: If the step's readers need a conversion, and no worker is available for that.
    """
    action = node.action
    if not isinstance(action, PythonAction):
        return ConvertedResult(value, _key_warning(node, value))
    is_body = host.values.graph(host.values.scope(step.run, step.scope)).role == "body"
    if is_function(node) or not is_body or step.status == "succeeded":
        return ConvertedResult(value)
    if value is None and step.out:
        # The step keeps the result of an earlier generation.
        return ConvertedResult(value)

    is_exact = action.role == "call"
    if action.role == "inline":
        conversion = Conversion(warning="the return type of an inline step is known only while its flow runs")
    else:
        try:
            conversion = await _convert_on_any_worker(host, step, node, action, value or b"null")
        except RunConflict as error:
            if value in (None, b"null") and (node.returns is None or not problems(node.returns, None)):
                return ConvertedResult(value, f"the result null was not checked, because {error.message}")
            if is_exact:
                raise
            conversion = Conversion(warning=error.message)

    if conversion.problem and value is None:
        raise UsageError(f"the step returns `{conversion.returns}`, so a result is required", hint=ADD_RESULT_HINT)
    if conversion.problem:
        hint = f"the step returns `{conversion.returns}`"
        raise UsageError(f"the result does not match the return type: {conversion.problem}", hint=hint)
    if conversion.warning:
        return ConvertedResult(value, f"the result is recorded as plain JSON, because {conversion.warning}")
    if is_exact and conversion.value:
        value = bytes(conversion.value)
    if conversion.ignored_key:
        return ConvertedResult(value, f"{IGNORED_KEY}: {conversion.ignored_key}")
    return ConvertedResult(value)


def _key_warning(node: Node, value: bytes | None) -> str:
    """Return a warning if a result has a key that resembles an omitted field of `returns`, or an empty string."""
    if node.returns is None or value is None:
        return ""
    text = describe_misspellings(find_misspellings_by_type(node.returns, msgspec.json.decode(value)))
    return text and f"{IGNORED_KEY}: {text}"


async def _convert_on_any_worker(host: Host, step: Step, node: Node, action: PythonAction, value: bytes) -> Conversion:
    """Return the verdict of the first release that has one. Raises RunConflict if there is no worker."""
    conversions = []
    for base in _bases_with_workers(host, host.values.run(step.run)):
        conversion = await _run_converter(host, step, node, action, value, base)
        if not conversion.warning:
            return conversion
        conversions.append(conversion)
    return conversions[0]


def _bases_with_workers(host: Host, run: Run) -> list[str]:
    """Return the bases whose code this member can run for a run: its own first, and then that of the current release.

    Raises RunConflict if there is none.
    """
    own = split_app_base(run.base)
    stored = release_of(run.name, run.base)
    if own is None or stored is None:
        return [run.base]
    offered = (split_slot_kind(kind) for kind, _ in host.orchestrator.app_slots)
    releases = {found.release for found in offered if found is not None and found.app == stored.app}
    # The slots also have entries that only describe a release, by a suffix to its name.
    bases = [app_base(own.app, release) for release in releases if RELEASE_NAME.fullmatch(release)]
    if not bases:
        raise RunConflict(
            f"no worker of {own.app} is attached to the member {host.member}, which needs one to know the return type",
            hint="start one of any release, or connect to a member that has one: `graft status` lists them",
        )
    current = current_base(host, run)
    return sorted(bases, key=lambda base: (base != run.base, base != current, base))


async def _run_converter(
    host: Host, step: Step, node: Node, action: PythonAction, value: bytes, base: str
) -> Conversion:
    """Run `CONVERTER` where the step's function would run with `base`. Raises RunConflict if there is no worker."""
    arguments = {"target": action.target, "role": action.role, "result": value.decode()}
    entries = ((("const", name), ("const", argument)) for name, argument in arguments.items())
    call = PythonAction(CONVERTER, ("dict", *entries), event_loop="trio", pickle=action.pickle, role="call")
    converter = Node(node.name, call, timeout_ms=TIMEOUT_MS, labels=node.labels, queue=node.queue)
    token = trial_token(host.values.run(step.run).generation)
    outcome = await host.try_attempt(host.orchestrator.assigner.substitute(step, converter, base, token))
    if outcome.status == "succeeded" and outcome.value is not None:
        return msgspec.json.decode(outcome.value, type=Conversion)

    error = outcome.error
    if outcome.status == "failed" and error is not None and error.type != NO_WORKER:
        # The task is gone, or its worker is too old. Trying again would not help.
        return Conversion(warning=f"its worker could not convert it: {error.title}")
    if error is None:
        raise RunConflict("the conversion of the result was interrupted", hint="try again")
    raise RunConflict(f"no worker could convert the result: {error.title}", hint=error.detail or "try again")
