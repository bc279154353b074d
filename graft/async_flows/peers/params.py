"""Conversion of the params of a start from the exact form in which the flow has passed them to the library's form."""

from __future__ import annotations

from collections.abc import Collection
from contextvars import Context
from pathlib import Path
from typing import Any

from attrs import evolve

from graft.async_flows.services import Services, StartedFlow
from graft.async_flows.specs import StartableFlow
from graft.errors import InvalidParams
from graft.plan import Block, Param, Plan
from graft.plan.python_types import ANY
from graft.plan.tags import escape_input
from graft.sdk.messages import Program
from graft.sdk.params import convert_params
from graft_dsl.python.steps import FlowFunction


def submitted_params(
    flow: StartableFlow,
    started: StartedFlow | None,
    stored: dict[str, Any],
    secrets: Collection[str],
    services: Services,
) -> dict[str, Any]:
    """Return the params to submit, without defaults. Raises InvalidParams.

    Args:
        started: The compiled `flow`, or None for a deployed one.
        stored: The exact params.
        secrets: The names of the further params, which are read from secret params of the starter.
    """
    if started is None:
        # Only the leader knows the types, and checks them.
        params = tuple(Param(name, "any") for name in stored)
        plan = Plan(str(flow), (Block("flow", str(flow), (), params=params),))
    else:
        plan = _without_params(started.plan, secrets)
    types = ANY if started is None else started.param_types
    program = Program(plan, Path(), None, None, is_object=isinstance(flow, FlowFunction), param_types=types)
    # The flow has made these itself, so they may be pickles.
    decoder = services.decoder(True)
    values = {name: decoder.decode(value) for name, value in stored.items()}
    # A `def` flow may be traced, and its calls must not become steps of the running flow.
    converted = Context().run(convert_params, program, flow, values, services.payloads, checks_early=False)
    if converted.error is not None:
        raise converted.error
    return {
        name: converted.typed[name] if name in converted.typed else escape_input(converted.forms[name])
        for name in stored
    }


def _without_params(plan: Plan, secrets: Collection[str]) -> Plan:
    """Remove the params that get a secret. Raises InvalidParams if one would store it in plain text."""
    params = []
    for param in plan.root.params:
        if param.name not in secrets:
            params.append(param)
        elif not param.secret:
            problem = f"the param `{param.name}` of the flow `{plan.name}` gets a secret, but is not secret"
            raise InvalidParams(problem, hint="declare it with `Param(secret=True)`")
    return evolve(plan, blocks=(evolve(plan.root, params=tuple(params)), *plan.blocks[1:]))
