"""An activation's report to the engine: the function's actions that the journal does not have yet.

The worker sends `Report.activation` as the `adds` of the attempt's outcome (`graft.worker.kinds.async_flows`), and
`graft.engine.calls.settle` records it.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from graft.agent_step_records import NOTE_ARGUMENT
from graft.async_flows.exceptions import FlowError, chain_of, position_of
from graft.async_flows.flow_run import Ending, FlowRun
from graft.async_flows.peers.recording import describe_operation
from graft.async_flows.pending import StepCall
from graft.async_flows.replay.divergence import InvalidOptions
from graft.async_flows.services import Services
from graft.async_flows.source_lines import is_raised_by_project
from graft.async_flows.specs import PeerCall
from graft.async_flows.step_loop import StepLoop, digest_of
from graft.async_flows.values.conversions import Conversions
from graft.errors import GraftError
from graft.plan.calls import MAX_BATCH, MAX_BATCH_BYTES, MAX_TEXT, Activation, NewCall, Parking


class Report(NamedTuple):
    """The result of an activation. Unless it is suspended, the function has returned `value` or raised `error`."""

    status: Literal["suspended", "succeeded", "failed", "cancelled"]
    activation: Activation
    value: Any = None
    error: BaseException | None = None
    # Set if a failure parks the run. After a success, it applies if the result cannot be stored.
    parking: Parking | None = None


def suspend(header: Activation, loop: StepLoop, run: FlowRun, conversions: Conversions, limit: int) -> Report:
    """Report what the function has done up to the position `limit`, or as much of it as fits.

    `header` has the fields that identify the execution. The engine activates the function again for whatever is left
    out. Raises GraftError if a call is invalid.
    """
    seen = conversions.limit(loop.seen, limit)
    size = loop.reactions.up_to(seen).size() + sum(map(len, conversions.between(loop.seen, seen).values()))
    calls: list[NewCall] = []
    templates: dict[int, msgspec.Raw] = {}
    for call in loop.calls.unrecorded:
        record = call.started
        if record.cause > seen:
            break
        if len(calls) == MAX_BATCH or size > MAX_BATCH_BYTES:
            # Some of the calls for this event are left out, so the event does not count as handled.
            seen = record.cause - 1
            break
        if not isinstance(call, StepCall):
            calls.append(NewCall(record, cancelled_at=call.cancelled_at))
            continue
        try:
            template, table = _describe(call, loop.services)
            arguments = loop.services.pack(table | call.marks)
        except InvalidOptions as error:
            raise InvalidOptions(f"{call.line}: {error.message}", hint=error.hint) from None
        except GraftError as error:
            raise FlowError(f"{call.line}: {error.message}", hint=error.hint) from None
        digest = digest_of(template)
        if digest not in loop.calls.templates and digest not in templates:
            templates[digest] = msgspec.Raw(template)
            size += len(template)
        size += len(arguments)
        calls.append(NewCall(replace(record, template=digest), msgspec.Raw(arguments), call.cancelled_at, call.repeats))

    sent = loop.reactions.up_to(seen)
    notes = [note for note in (run.waiting_lines(), run.describe_failed_task()) if note]
    activation = replace(
        header,
        seen=seen,
        templates=templates,
        calls=tuple(calls),
        cancels=tuple(sorted(loop.calls.unrecorded_cancels.items())),
        waits_at="; ".join(notes)[:MAX_TEXT],
        published=sent.published,
        replies=sent.replies,
        set_aside=sent.set_aside,
        conversions=conversions.between(loop.seen, seen),
        patches=loop.patches.unrecorded(),
    )
    return Report("suspended", activation)


def _describe(call: StepCall, services: Services) -> tuple[bytes, dict[str, Any]]:
    """Return the template of a call, and the arguments to store with it. Raises GraftError."""
    if isinstance(call.spec.target, PeerCall):
        return describe_operation(call, call.spec.target, services)
    arguments = call.arguments
    annotation = call.spec.annotation
    # A note has been redacted. If it still looks like a secret, it is left out, since that would fail the flow.
    if annotation is not None and not services.has_secret(msgspec.json.encode({NOTE_ARGUMENT: annotation.note})):
        arguments = arguments | {NOTE_ARGUMENT: annotation.note}
    return services.template(call.spec), arguments


def finish(header: Activation, loop: StepLoop, ending: Ending) -> Report:
    """Report the end of the function, with the last fields that it has published and its last replies."""
    sent = loop.reactions.up_to(loop.reactions.limit(loop.position))
    cancels = tuple(sorted(loop.calls.unrecorded_cancels.items()))
    activation = replace(
        header, cancels=cancels, published=sent.published, replies=sent.replies, set_aside=sent.set_aside
    )
    if ending.status == "failed":
        is_bug = ending.error is not None and not any(map(is_raised_by_project, chain_of(ending.error)))
        activation = replace(activation, failed_at=position_of(ending.error), is_bug=is_bug)
        return Report("failed", activation, error=ending.error)
    if ending.status == "restarted":
        return Report("succeeded", replace(activation, restarts=True), ending.value)
    return Report(ending.status, activation, ending.value)
