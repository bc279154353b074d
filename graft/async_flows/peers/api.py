"""The library's async functions as they behave in an async flow, and `graft.close_signal`.

They take the same arguments as in `graft.sdk.functions`, which documents them.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Mapping
from pathlib import Path
from typing import Any, Final
from uuid import UUID

from graft.api.validation import validate_run_id
from graft.async_flows.interaction import calling_loop
from graft.async_flows.peers.handles import RunHandle
from graft.async_flows.peers.outcomes import StartedPeer
from graft.async_flows.peers.steps import PeerStep, check_returns, message_arguments
from graft.async_flows.specs import PeerCall, StartableFlow
from graft.async_flows.steps import check_awaited
from graft.errors import InvalidParams, UsageError
from graft.plan.actions import PeerOperation
from graft.plan.calls import check_signal_name
from graft.plan.durations import Duration
from graft.plan.peers import ALIAS_PREFIX, CREATED, FOUND_BEGUN, FOUND_OTHER_PARAMS, FOUND_OWN, PARAM_PREFIX
from graft.plan.queueing import parse_queueing
from graft.usercode.start_warnings import call_site, warn_of_absorbed_start, warn_of_other_params
from graft_dsl.grammar.names import flow_name
from graft_dsl.python.app_tasks import as_flow
from graft_dsl.python.references import Reference
from graft_dsl.python.steps import FlowFile, FlowFunction

Params = Mapping[str, Any] | None

_OWN_NAMESPACE: Final = "a flow reaches only the runs of its own namespace; to reach others, call the library in a task"

# The options of the library that a flow cannot pass, and their alternatives.
_INSTEAD: Final = {
    **dict.fromkeys(("data", "server", "namespace"), _OWN_NAMESPACE),
    "connect_timeout": "omit it: in a flow, this call is a step, which outlasts an outage",
    "executor": "the new run gets its starter's `--executor`; set others with `executor=` on its tasks",
}


def astart(flow: object, params: Params = None, *, id: object = None, alias: object = None, **options: Any) -> Any:
    """Return the step that starts a run."""
    return enqueue_step(flow, params, None, None, {"id": id, "alias": alias, **options})


def enqueue_step(flow: object, params: Params, coalesce: str | None, queue: object, options: dict[str, Any]) -> Any:
    """Return the step of `astart`, or that of `aenqueue`, which may also have a valid `coalesce` key and a `queue`."""
    loop = calling_loop("graft.astart")
    address = _address(options.pop("id", None), options.pop("alias", None))
    target, arguments = _describe_start("start", flow, params, address, options, queue)
    target = target._replace(coalesce=coalesce or "")
    site = call_site() if address else ""
    is_app = getattr(target.flow, "app", None) is not None
    alias = address.get("alias")

    def wrap(started: StartedPeer) -> RunHandle:
        if site and started.outcome == FOUND_OTHER_PARAMS and not loop.is_replaying:
            warn_of_other_params(site, target.name, started.id)
        is_absorbed = started.outcome == FOUND_OWN or (alias and started.outcome == FOUND_BEGUN)
        if site and is_app and is_absorbed and not loop.is_replaying:
            warn_of_absorbed_start(site, target.name, alias, started.id, is_own=started.outcome == FOUND_OWN)
        return _handle_of(started, target)

    return PeerStep(loop, "graft.astart", f"start_{target.name}", target, arguments, wrap=wrap)


def _handle_of(started: StartedPeer, target: PeerCall) -> RunHandle:
    created = started.outcome == CREATED if started.outcome else None
    return RunHandle(started.id, target.flow, target.name, created)


def arun(
    flow: object,
    params: Params = None,
    *,
    id: object = None,
    alias: object = None,
    cancel_with_parent: object = None,
    **options: Any,
) -> Any:
    """Return the step that starts a run and waits for its result."""
    loop = calling_loop("graft.arun")
    target, arguments = _describe_start("run", flow, params, _address(id, alias), options)
    if not isinstance(cancel_with_parent, bool | None):
        raise TypeError(f"`cancel_with_parent` must be True or False, not {cancel_with_parent!r:.40}")
    target = target._replace(cancel_with_parent=cancel_with_parent)
    return PeerStep(loop, "graft.arun", f"run_{target.name}", target, arguments)


def asignal_with_start(
    flow: object,
    name: str | UUID,
    payload: Any = None,
    /,
    *,
    id: object = None,
    alias: object = None,
    params: Params = None,
    signal_id: str | None = None,
    **options: Any,
) -> Any:
    """Return the step that sends a signal, and starts its run if there is none."""
    loop = calling_loop("graft.asignal_with_start")
    target, arguments = _describe_start("signal", flow, params, _required_address(id, alias), options)
    message = message_arguments(loop, name, payload, signal_id, is_request=False)
    return PeerStep(
        loop,
        "graft.asignal_with_start",
        f"signal_{message['name']}",
        target,
        arguments,
        message=message,
        wrap=lambda started: _handle_of(started, target),
    )


def arequest_with_start(
    flow: object,
    name: str,
    payload: Any = None,
    /,
    *,
    id: object = None,
    alias: object = None,
    params: Params = None,
    request_id: str | None = None,
    timeout: Duration | None = None,
    returns: Any = Any,
    **options: Any,
) -> Any:
    """Return the step that sends a request, starts its run if there is none, and waits for the reply."""
    loop = calling_loop("graft.arequest_with_start")
    check_returns(returns)
    target, arguments = _describe_start("request", flow, params, _required_address(id, alias), options)
    message = message_arguments(loop, name, payload, request_id, is_request=True)
    return PeerStep(
        loop,
        "graft.arequest_with_start",
        f"request_{message['name']}",
        target._replace(returns=returns),
        arguments,
        message=message,
        timeout=timeout,
    )


def aget_run(id: object = None, flow: object = None, *, alias: object = None, **options: Any) -> Any:
    """Return the step that looks up a run."""
    loop = calling_loop("graft.aget_run")
    _refuse_options(options)
    if isinstance(id, str) and id.startswith(ALIAS_PREFIX) and alias is None:
        alias = id.removeprefix(ALIAS_PREFIX)
        id = None
    expected = None if flow is None else _check_flow(flow)
    return PeerStep(
        loop,
        "graft.aget_run",
        "get_run",
        PeerCall("find", expected, "" if expected is None else _name_of(expected)),
        _required_address(id, alias),
        wrap=lambda found: RunHandle(found["id"], expected, found["flow"], created=False),
    )


def close_signal(name: str | UUID) -> Awaitable[None]:
    """Stop accepting a signal, so that the flow can receive all that were accepted and then end. This is a step.

    Later senders get `RunConflict`. But `signal_with_start` with an `alias` waits until this run has ended, and starts
    the next one with its signal. `graft.restart` reopens the name.

    Args:
        name: The name of the signal. It is closed for the whole run, including its sub-flows.

    Example::

        await graft.close_signal("item")
        with contextlib.suppress(TimeoutError):
            while True:
                batch.append(await signal("item", timeout=0))
    """
    loop = calling_loop("graft.close_signal")
    # A member of a string enum is stored as its value.
    text = str.__str__(check_signal_name(name))
    return PeerStep(loop, "graft.close_signal", f"close_{text}", PeerCall("close", name=text), {})


def _describe_start(
    operation: PeerOperation,
    flow: object,
    params: Params,
    address: dict[str, str],
    options: dict[str, Any],
    queue: object = None,
) -> tuple[PeerCall, dict[str, Any]]:
    """Return the target and the arguments of an operation that may start a run. Raises UsageError or TypeError."""
    queueing = _queueing_fields(
        options.pop("priority", None), options.pop("tenant", None), options.pop("delay", None), queue
    )
    _refuse_options(options)
    started = _check_flow(flow)
    check_awaited(params)
    if params is not None and not isinstance(params, Mapping):
        raise InvalidParams(f"`params` must be a dict, not {type(params).__name__}")
    arguments: dict[str, Any] = dict(address)
    for name, value in (params or {}).items():
        if isinstance(value, Reference):
            problem = f"the param `{name}` is a `graft.secret` or another placeholder, which only a step can read"
            raise InvalidParams(problem, hint="declare the secret in the other flow, or pass on a secret param")
        arguments[f"{PARAM_PREFIX}{name}"] = value
    return PeerCall(operation, started, _name_of(started), queueing=queueing), arguments


def _queueing_fields(
    priority: object, tenant: object, delay: object, queue: object
) -> tuple[tuple[str, int | str], ...]:
    """Return the fields of `Queueing` for the options that are given. Raises UsageError."""
    given = {"priority": priority, "tenant": tenant, "delay_ms": delay, "due_wall": delay, "queue": queue}
    check_awaited(given)
    fields = parse_queueing(priority, tenant, delay, queue)._asdict()
    return tuple((name, value) for name, value in fields.items() if given[name] is not None)


def _refuse_options(options: dict[str, Any]) -> None:
    for name, value in options.items():
        if name == "cancel_with_parent":
            raise TypeError("only `graft.arun` takes `cancel_with_parent`")
        if name not in _INSTEAD:
            raise TypeError(f"got an unexpected keyword argument {name!r}; a flow's params go in `params`")
        if value is not None:
            raise UsageError(f"a flow cannot pass `{name}`", hint=_INSTEAD[name])


def _address(id: object, alias: object) -> dict[str, str]:
    """Return the argument that names a run, if there is one. Raises UsageError."""
    if id is not None and alias is not None:
        hint = "an `id` names one run, and an `alias` the newest of several"
        raise UsageError("`id` and `alias` are mutually exclusive", hint=hint)
    for key, value in (("id", id), ("alias", alias)):
        if value is not None:
            check_awaited(value)
            return {key: validate_run_id(str(value))}
    return {}


def _required_address(id: object, alias: object) -> dict[str, str]:
    if id is None and alias is None:
        raise TypeError("pass the `id` or the `alias` of the run")
    return _address(id, alias)


def _check_flow(flow: object) -> StartableFlow:
    flow = as_flow(flow)
    if isinstance(flow, (FlowFunction, FlowFile)):
        return flow
    if isinstance(flow, (str, os.PathLike)):
        return str.__str__(os.fspath(flow))
    hint = "pass a function that is decorated with `@flow`, without calling it, a flow file, or a deployed flow's name"
    raise UsageError(f"{flow!r:.80} is not a flow", hint=hint)


def _name_of(flow: StartableFlow) -> str:
    """Return the name that identifies a flow in a history. It depends neither on the flow's code nor on its module."""
    if isinstance(flow, FlowFunction):
        return str(flow.options().get("name") or flow_name(flow.function.__name__))
    if isinstance(flow, FlowFile):
        return flow.path.stem
    file, _, function = flow.partition(":")
    return function or Path(file).name.removesuffix(".toml").removesuffix(".py")
