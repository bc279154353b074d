"""The values and the exceptions that a flow receives from its operations on other runs.

They are built from the step's record on the first execution too, so a replay receives the same.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec

from graft.api.interaction import PublishedView, to_state
from graft.async_flows.exceptions import from_record
from graft.async_flows.services import Services
from graft.async_flows.specs import PeerCall, StartableFlow, StepSpec, is_deployed
from graft.async_flows.values.flow_values import restore_flow_result, restore_unknown_result
from graft.errors import InvalidFlow, InvalidParams, RequestRejected, RunConflict, UnknownFlow, UnknownRun, UsageError
from graft.expressions.dataflow import uses_pickle
from graft.plan import ErrorRecord, peers
from graft.plan.peers import PeerFailure
from graft.programs.exceptions import run_failure
from graft.usercode.replies import convert_reply, convert_state
from graft.values import CodecError, Decoder
from graft_dsl.python.app_tasks import TaskFlow
from graft_dsl.python.steps import FlowFunction

USAGE_ERRORS: Final[dict[str, type[UsageError]]] = {
    peers.UNKNOWN_RUN: UnknownRun,
    peers.UNKNOWN_FLOW: UnknownFlow,
    peers.INVALID_FLOW: InvalidFlow,
    peers.INVALID_PARAMS: InvalidParams,
    peers.CONFLICT: RunConflict,
    peers.INVALID: UsageError,
}
"""The exceptions for the error types that blame the caller. Subclasses come before their base class."""


class StartedPeer(NamedTuple):
    """The result of a call that starts a run without waiting for it. See `PageEntry.start_outcome`."""

    id: str
    outcome: str


def restore_result(spec: StepSpec, target: PeerCall, stored: Any, decoder: Decoder, services: Services) -> Any:
    """Convert the result of a step. Raises ValueError if it does not match `returns`."""
    run_id = spec.arguments.get("id") or peers.ALIAS_PREFIX + spec.arguments.get("alias", "")
    match target.operation:
        case "run" | "result":
            return _restore_outputs(target.flow, stored, decoder, services)
        case "request":
            return convert_reply(target.returns, stored, decoder, run_id=run_id, name=spec.arguments["name"])
        case "state" if target.returns is not Any:
            return convert_state(target.returns, stored["fields"], decoder, run_id=run_id)
        case "state":
            return to_state(PublishedView(**decoder.decode(stored)))
    return stored


def _restore_outputs(flow: StartableFlow | None, outputs: Any, decoder: Decoder, services: Services) -> Any:
    if flow is None or is_deployed(flow):
        return restore_unknown_result(outputs, decoder)
    if isinstance(flow, TaskFlow):
        return decoder.decode(outputs["result"])
    if isinstance(flow, FlowFunction) and flow.is_async:
        return restore_flow_result(flow, outputs, decoder)
    # The outputs of a DAG are JSON, and only the compiler knows the types of its expressions.
    try:
        started = services.started_flow(flow)
    except UsageError as error:
        raise CodecError(f"cannot restore the result of a run: {error.message}", hint=error.hint) from None
    if uses_pickle(started.plan):
        decoder = services.decoder(True)
    return started.restore_result(flow if isinstance(flow, FlowFunction) else None, outputs, decoder)


def build_exception(
    error: ErrorRecord, stored: Any, restore_cause: Callable[[Any, ErrorRecord], BaseException]
) -> BaseException:
    """Return the exception for a failed step, whose value is `stored`.

    `restore_cause` rebuilds the exception that has failed the other run, given its stored form and its record.
    """
    failure = msgspec.convert(stored or {}, PeerFailure)
    if error.type in USAGE_ERRORS:
        refusal = USAGE_ERRORS[error.type](error.title, hint=error.detail or None)
        refusal.code = failure.code
        return refusal
    if error.type == peers.REJECTED:
        return RequestRejected(error.title)
    if error.type == peers.PENDING:
        return TimeoutError(error.title)
    if error.type != peers.FAILED:
        return from_record(error)
    cause = None
    if failure.exception is not None and failure.error is not None:
        cause = restore_cause(failure.exception, failure.error)
    return run_failure(
        failure.run_id, failure.flow, failure.status, failure.reason, failure.error, cause, hint=error.detail
    )
