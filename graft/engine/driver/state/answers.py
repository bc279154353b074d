"""Validation and authorization of approvals and signals."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from graft.api.validation import validate_values
from graft.engine.records import Step
from graft.errors import Denied, InvalidParams, UsageError
from graft.plan import Node, Plan
from graft.plan.actions import WaitAction
from graft.plan.apps import split_app_base
from graft.plan.calls import (
    MAX_REQUEST_ID,
    REQUEST_NAME,
    ReceivedSignal,
    check_signal_name,
    invalid_request_name,
    is_async,
)
from graft.plan.computed_limits import timeout_of
from graft.plan.defaults import with_changed_fields
from graft.plan.misspellings import describe_misspellings, find_misspellings_by_type
from graft.plan.tags import escape_input, for_validation
from graft.plan.types import problems, render_type
from graft.statuses import IGNORED_KEY, REQUEST_PREFIX, WARNING_PREFIX

MAX_QUESTION: Final = 4000  # characters
MAX_LINE: Final = 200
DEFAULT_QUESTION: Final = "Continue?"


def encode_question(text: str) -> tuple[bytes, str]:
    """Return a question as stored JSON and as a one-line summary."""
    text = text.strip() or DEFAULT_QUESTION
    line = " ".join(text.split())
    truncated = text if len(text) <= MAX_QUESTION else text[: MAX_QUESTION - 1] + "…"
    return msgspec.json.encode(truncated), line if len(line) <= MAX_LINE else line[: MAX_LINE - 1] + "…"


# Approvals


def may_answer(wait: WaitAction, user: str, roles: frozenset[str] | None) -> bool:
    """Return whether `by` admits the caller. `roles` is None for a local user, who has every role.

    If the caller has a second name, `roles` includes it as `name:ALIAS`.
    """
    return not wait.by or not admitted_as(user, roles).isdisjoint(wait.by)


def admitted_as(user: str, roles: frozenset[str] | None) -> set[str]:
    """Return the entries of an approval's `by` that admit a caller."""
    # the operator role includes author
    held = {"operator", "author"} if roles is None or "operator" in roles else roles
    return {f"name:{user}", *(f"role:{role}" for role in held), *(roles or ())}


def check_may_answer(wait: WaitAction, path: str, user: str, roles: frozenset[str] | None) -> None:
    """Raise Denied for a caller whom `by` does not admit."""
    if may_answer(wait, user, roles):
        return
    caller = user or "an anonymous user"
    raise Denied(f"{caller} may not answer {path}", reason="role", hint=f"allowed: {', '.join(wait.by)}")


def form_answer(wait: WaitAction, path: str, values: Any, by: str, wall: int) -> dict[str, Any]:
    """Return the result of an approved step, or raise InvalidParams listing every invalid field."""
    prefix = f"invalid response for {path}:"
    if not isinstance(values, Mapping):
        raise InvalidParams(f"{prefix} expected a table of form fields")
    return validate_values(wait.fields, values, prefix, "field") | {"approved": True, "by": by, "at": _timestamp(wall)}


def timeout_answer(wait: WaitAction, value: Any, wall: int) -> dict[str, Any]:
    """Build the result of an expired approval from its `on_timeout` value, or raise InvalidParams.

    Only types are checked. Field constraints apply to users, not to the flow.
    """
    if not isinstance(value, dict):
        raise InvalidParams("`on_timeout` must be a table of form fields")
    values = {name: item for name, item in value.items() if item is not None}
    defaults = {field.name: msgspec.json.decode(field.default) for field in wait.fields if field.default is not None}
    errors = problems(("record", tuple((field.name, field.type) for field in wait.fields)), defaults | values)
    if errors:
        raise InvalidParams(f"`on_timeout` does not match the form: {'; '.join(errors)}")
    return defaults | {"approved": False, "by": "", "at": _timestamp(wall)} | values


def _timestamp(wall: int) -> str:
    return datetime.fromtimestamp(wall / 1000, UTC).isoformat(timespec="milliseconds")


# Signals


def signal_name(plan: Plan, name: str, data: Any, *, is_request: bool) -> str:
    """Return the name under which the engine delivers a signal or a request. Raises UsageError."""
    if not is_request:
        check_signal(plan, name, data)
        return name
    if not REQUEST_NAME.fullmatch(name):
        raise invalid_request_name(name)
    if not any(map(is_async, plan.blocks)):
        raise UsageError(f"the flow {plan.name} takes no requests", hint="only an async flow can reply; send a signal")
    return REQUEST_PREFIX + name


def request_id(id: str) -> str:
    """Return the id under which the engine deduplicates a request. Raises UsageError."""
    if len(id) > MAX_REQUEST_ID or not id.isprintable():
        raise UsageError(f"the id of a request must have at most {MAX_REQUEST_ID} printable characters")
    return REQUEST_PREFIX + id


def encode_payload(data: Any) -> bytes:
    return msgspec.json.encode(escape_input(data))


def encode_message(data: Any, changed_fields: Sequence[str], plan: Plan, base: str) -> bytes:
    """Encode a payload for a run. The async flow of an app also gets the fields that it must not drop."""
    if not changed_fields or split_app_base(base) is None or not is_async(plan.root):
        return encode_payload(data)
    return msgspec.json.encode(with_changed_fields(escape_input(data), changed_fields))


def check_signal(plan: Plan, name: str, value: Any) -> None:
    """Raise UsageError unless the name is valid, some node waits for it, and every such node accepts `value`."""
    check_signal_name(name)
    waits = list(_waits(plan))
    listening = [node for node, signal in waits if signal == name]
    if not listening and not any(map(is_async, plan.blocks)):  # an async flow names its signals as it runs
        known = ", ".join(sorted({signal for _, signal in waits}))
        hint = f"it waits for {known}" if known else "it waits for no signal"
        raise UsageError(f"no node of the flow {plan.name} waits for the signal {name[:80]}", hint=hint)
    for node in listening:
        check_data(node, name, value)


def check_data(node: Node, signal: str, value: Any) -> None:
    """Raise UsageError if `value` does not match the node's `returns`."""
    if node.returns is not None and (errors := problems(node.returns, value)):
        hint = f"{node.name} expects {render_type(node.returns)}"
        noun = "request" if signal.startswith(REQUEST_PREFIX) else "signal"
        raise UsageError(f"invalid data for {noun} {signal.removeprefix(REQUEST_PREFIX)}: {errors[0]}", hint=hint)


def key_warning(plan: Plan, signal: str, value: Any, listener: Node | None = None) -> str:
    """Return the suffix for the note of a valid message that has a key which may be misspelled, or an empty string.

    `listener` is the node that waits for it now. That of an async flow is not in the plan.
    """
    nodes = [listener] if listener is not None else [node for node, name in _waits(plan) if name == signal]
    for node in nodes:
        if node.returns is not None and (text := describe_misspellings(find_misspellings_by_type(node.returns, value))):
            return f"; {WARNING_PREFIX}{IGNORED_KEY}: {text[-MAX_LINE:]}"
    return ""


def stored_mismatch(node: Node, stored: Any) -> str:
    """Return why the stored payload of a signal does not match the node's `returns`, or an empty string."""
    errors = [] if node.returns is None else problems(node.returns, for_validation(stored))
    return errors[0] if errors else ""


def received_signal(node: Node, step: Step, stored: Any) -> ReceivedSignal | None:
    """Describe the answer that has ended the wait of an async flow. Return None for an approval."""
    if not (isinstance(node.action, WaitAction) and node.action.signal):
        return None
    waited_ms = max(0, step.ended_wall - step.started_wall)
    timeout_ms = timeout_of(node, step.limits)
    remaining_ms = None if timeout_ms is None else max(0, timeout_ms - waited_ms)
    return ReceivedSignal(stored_mismatch(node, stored), remaining_ms)


def has_same_signals(plan: Plan, other: Plan) -> bool:
    """Return whether `check_signal` accepts the same data for the nodes of both plans."""
    return [(name, node.returns) for node, name in _waits(plan)] == [
        (name, node.returns) for node, name in _waits(other)
    ]


def _waits(plan: Plan) -> Iterator[tuple[Node, str]]:
    for block in plan.blocks:
        for node in (*block.nodes, *block.finals):
            if isinstance(node.action, WaitAction) and node.action.signal:
                yield node, node.action.signal
