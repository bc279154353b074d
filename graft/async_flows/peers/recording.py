"""The template and the stored arguments of an operation on another run, which are built when its call is recorded.

A start may turn out to be invalid only now: its flow does not compile, or its params do not fit. The flow must be able
to catch that, and a replay must see the same. So such a call is recorded as a step that fails.
"""

from __future__ import annotations

import functools
from typing import Any, Final

import msgspec
from attrs import evolve

from graft.async_flows.peers.outcomes import USAGE_ERRORS
from graft.async_flows.pending import StepCall
from graft.async_flows.services import Services, StartedFlow
from graft.async_flows.specs import DERIVED_PREFIX, PeerCall, StartableFlow, is_deployed, marked_arguments
from graft.errors import UsageError
from graft.plan import Block, Node, Plan, Tree, encode
from graft.plan.actions import Action, FailAction, PeerAction
from graft.plan.calls import ARGUMENTS
from graft.plan.defaults import CHANGED, CHANGED_ARGUMENT
from graft.plan.peers import DEFAULT_DIGESTS, PARAM_PREFIX
from graft.programs.task_defaults import default_digests
from graft_dsl.python.steps import FlowFunction

MAX_CACHED: Final = 256  # templates
_encode: Final = msgspec.json.Encoder().encode


def describe_operation(call: StepCall, target: PeerCall, services: Services) -> tuple[bytes, dict[str, Any]]:
    """Return the encoded template of a call, and the table of arguments to store with it."""
    try:
        action, arguments = _action_of(call, target, services)
    except UsageError as error:
        error_type = next(name for name, cls in USAGE_ERRORS.items() if isinstance(error, cls))
        action = FailAction(("const", str(error)), error_type)
        arguments = call.arguments
    return _template(call.spec.name, action), arguments


def _action_of(call: StepCall, target: PeerCall, services: Services) -> tuple[Action, dict[str, Any]]:
    """Return the action of a call, and its stored arguments. Raises UsageError."""
    trees = call.spec.trees()
    if CHANGED_ARGUMENT in call.marks:
        trees[CHANGED] = ("attr", ("var", ARGUMENTS), CHANGED_ARGUMENT)
    flow = target.flow
    if target.operation == "close":
        return PeerAction("close", signal=target.name), call.arguments
    if flow is None or target.operation == "result":
        return PeerAction(target.operation, _table(trees)), call.arguments
    if target.operation == "find":
        trees["flow"] = ("const", _declared_name(flow, target.name, services))
        return PeerAction("find", _table(trees)), call.arguments

    started = None if is_deployed(flow) else services.started_flow(flow)
    arguments = dict(call.arguments)
    derived = _derived_params(call, flow, started, services) | dict(target.queueing)
    if target.coalesce:
        derived["coalesce"] = target.coalesce
    if (target.coalesce or "id" in trees or "alias" in trees) and (digests := default_digests(flow)):
        derived[DEFAULT_DIGESTS] = digests
    for name, value in derived.items():
        arguments[DERIVED_PREFIX + name] = value
        trees[name] = ("attr", ("var", ARGUMENTS), DERIVED_PREFIX + name)
    action = PeerAction(
        target.operation,
        _table(trees),
        has_queueing=bool(target.queueing),
        has_coalesce=bool(target.coalesce),
        has_queue="queue" in dict(target.queueing),
        cancel_with_parent=target.cancel_with_parent,
    )
    if started is None:
        return evolve(action, flow=str(flow)), arguments
    return evolve(action, plan=started.encoded, base=started.base, retention=started.retention), arguments


def _derived_params(
    call: StepCall, flow: StartableFlow, started: StartedFlow | None, services: Services
) -> dict[str, Any]:
    """Return the arguments that submit the params, unless the call has them already. Raises InvalidParams."""
    from graft.async_flows.peers import params  # lazy: it imports the library

    stored = {}
    for name, value in marked_arguments(call.arguments | call.marks).items():
        if name.startswith(PARAM_PREFIX):
            stored[name.removeprefix(PARAM_PREFIX)] = value
    if started is None:
        submitted = params.arguments_for_deployed(str(flow), stored, services)
    else:
        secrets = [name.removeprefix(PARAM_PREFIX) for name in call.spec.expressions]
        submitted = params.arguments_for_compiled(flow, started, stored, secrets, services)
    # The JSON is compared, since Python takes 1, 1.0 and True for equal.
    return {name: value for name, value in submitted.items() if _encode(value) != _encode(call.arguments.get(name))}


def _declared_name(flow: StartableFlow, name: str, services: Services) -> str:
    """Return the name that the runs of a flow have. A file may declare another than `name`."""
    if isinstance(flow, FlowFunction) or is_deployed(flow):
        return name
    return services.started_flow(flow).plan.name


def _table(trees: dict[str, Tree]) -> Tree:
    return ("dict", *((("const", name), tree) for name, tree in trees.items()))


@functools.lru_cache(maxsize=MAX_CACHED)
def _template(name: str, action: Action) -> bytes:
    return encode(Plan("call", (Block("flow", "call", (Node(name, action),)),)))
