"""The types of the messages that a run takes, and the check of one that a person has typed.

A program's message may have unknown keys, because its sender may be newer than the flow, or another company's webhook.
Nothing could correct it either. So the service delivers it, and only `graft` and the web UI refuse a key that looks
misspelled: their user can send the message again.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

from graft.api.inspection import OutlineQuery
from graft.api.json_records import walk_steps
from graft.api.operations import Request, Signal
from graft.api.protocol import RunReader, run_id_of
from graft.errors import Denied, UnknownRun, UsageError
from graft.plan import Node
from graft.plan.actions import WaitAction
from graft.plan.calls import FORM_LABEL
from graft.plan.misspellings import describe_misspellings, find_misspellings_by_type
from graft.plan.types import Type, parse_type
from graft.reasons import parse_reason
from graft.statuses import REQUEST_PREFIX
from graft.use_cases.explanations.outline import plan_nodes, run_nodes


class MessageType(NamedTuple):
    """The type of a message's data, and whether the run is waiting for one now."""

    type: Type
    is_awaited: bool


async def read_message_types(reader: RunReader, run_id: str) -> dict[str, MessageType]:
    """Return what a run's recent and pending waits take, by signal. Those of requests have `REQUEST_PREFIX`."""
    view = (await reader.inspect(OutlineQuery(run_id))).view
    waiting = {step.path: step.reason for step in walk_steps(view.steps) if step.status == "waiting"}
    return _message_types(run_nodes(view), waiting)


def _message_types(nodes: dict[str, Node], waiting: dict[str, str]) -> dict[str, MessageType]:
    types: dict[str, MessageType] = {}
    for path, node in nodes.items():
        signal = node.action.signal if isinstance(node.action, WaitAction) else ""
        if signal and not (signal in types and types[signal].is_awaited):
            types[signal] = MessageType(_data_type(node), parse_reason(waiting.get(path, "")).kind == "signal")
    return types


def _data_type(node: Node) -> Type:
    if text := dict(node.labels).get(FORM_LABEL):
        # A user can set any label.
        with suppress(ValueError):
            return parse_type(text)
    return node.returns or "any"


async def refuse_misspelled_keys(reader: RunReader, message: Signal | Request, flow: str | None = None) -> None:
    """Raise UsageError if an unknown key of a message resembles a field that it omits.

    `flow` is the deployed flow from which the message starts its run, should that not exist.
    """
    if not isinstance(message.data, dict | list):
        return
    is_request = isinstance(message, Request)
    with suppress(Denied):  # The right to send does not include the right to read.
        try:
            types = await read_message_types(reader, await run_id_of(reader, message.run_id))
        except UnknownRun:
            types = _message_types(plan_nodes((await reader.deployment(flow)).content.plan), {}) if flow else {}
        if expected := types.get(REQUEST_PREFIX + message.name if is_request else message.name):
            _check_keys(f"{'request' if is_request else 'signal'} {message.name}", expected.type, message.data)


def _check_keys(subject: str, expected: Type, data: Any) -> None:
    if problem := describe_misspellings(find_misspellings_by_type(expected, data)):
        hint = "nothing was sent: correct or remove the key, or give that field too"
        raise UsageError(f"invalid data for {subject}: {problem}", hint=hint)
