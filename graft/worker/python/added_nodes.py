"""Encoding of the nodes that a Python step adds to its run through `NodeResult`."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio

from graft.errors import InvalidFlow
from graft.plan import Plan, encode
from graft.plan.added_nodes import MAX_ADDED_BYTES, NextNode, encode_next
from graft.plan.signature import Signature
from graft.plan.tags import escape_json
from graft.plan.types import convert
from graft.usercode.node_result import Next, NodeResult
from graft.usercode.signatures import resolved_signature
from graft.values.encoding import has_part
from graft.values.hints import is_easily_lost
from graft.worker.failures import StepFailure, UnstorableResult
from graft.worker.python.typed_values import warn_once
from graft.worker.results import encode_result

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt

COMPILER: Final = "graft_dsl.dynamic_nodes"
"""The compiler belongs to a higher layer. It is imported dynamically, only when a step returns a graph."""
LOSSY_ARGUMENTS: Final = (
    "the arguments of `Next` are passed in their JSON form, which has no time zones, subclasses or non-string keys; "
    "pass plain data, and build such values in the task"
)


async def encode_added(attempt: RunningAttempt, result: NodeResult[Any]) -> bytes | None:
    """Return the added nodes as JSON, or None. Raises StepFailure of type `output_schema` or `too_large`."""
    if not result.next_nodes and not result.nodes:
        return None
    if not attempt.assignment.node.expands:
        hint = "set `expands = true` on the node"
        raise StepFailure("output_schema", "the step is not allowed to add nodes", hint)
    if result.next_nodes and result.nodes:
        raise StepFailure("output_schema", "the step returns both `next_nodes` and `nodes`", "return one of them")
    try:
        if result.nodes:
            compiled = await trio.to_thread.run_sync(partial(_compile, attempt, result.nodes))
            data = encode(compiled)
        else:
            encode_result([item.with_ for item in result.next_nodes], None, MAX_ADDED_BYTES)
            if has_part([item.with_ for item in result.next_nodes], is_easily_lost):
                warn_once(attempt, LOSSY_ARGUMENTS)
            data = escape_json(encode_next([_to_next_node(item) for item in result.next_nodes]))
    except InvalidFlow as error:
        errors = (item for item in error.diagnostics if getattr(item, "severity", "error") == "error")
        first = next((str(getattr(item, "message", "")) for item in errors), error.message)
        raise StepFailure("output_schema", f"the added nodes are invalid: {first}", error.message) from None
    if len(data) > MAX_ADDED_BYTES:
        title = f"the added nodes take {len(data)} bytes; the limit is {MAX_ADDED_BYTES}"
        raise UnstorableResult("too_large", title, "add fewer nodes at a time")
    return attempt.mask_value(data, "an added node")


def _to_next_node(request: Next) -> NextNode:
    delay = request.delay
    try:
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else convert("duration", delay)
    except ValueError as error:
        raise StepFailure("output_schema", f"invalid delay for `{request.node}`: {error}") from None
    key = request.idempotency_key
    return NextNode(request.node, dict(request.with_), round(seconds * 1000), request.priority, key)


def _compile(attempt: RunningAttempt, nodes: Any) -> Plan:
    compile_nodes: Callable[..., Plan] = import_module(COMPILER).compile_nodes
    assignment = attempt.assignment
    # Added nodes cannot read params, so they do not get the secrets that fill them either.
    secrets = {
        name: {secret.source: secret.ref} for name, secret in assignment.secrets.items() if name == secret.declared_name
    }
    code = attempt.resources.code

    def signature(target: str, base: str) -> Signature:
        return resolved_signature(code.resolver(Path(base)), target)

    plan = compile_nodes(
        nodes,
        name=f"nodes added by {assignment.path}",
        secrets=secrets,
        base=assignment.base,
        python=signature,
        strictness=assignment.dataflow.refusals,
    )
    if code.app_code is not None:
        code.app_code.check_plan(plan)
    return plan
