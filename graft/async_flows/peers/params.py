"""Conversion of the params of a start from the exact form in which the flow has passed them to the library's form."""

from __future__ import annotations

from collections.abc import Collection
from contextvars import Context
from pathlib import Path
from typing import Any, Final

from attrs import evolve

from graft.async_flows.services import Services, StartedFlow
from graft.async_flows.specs import StartableFlow
from graft.plan import Block, Node, Param, Plan
from graft.plan.actions import PythonAction
from graft.plan.calls import FUNCTION_NAME
from graft.plan.peers import EXACT_PREFIX, PARAM_PREFIX
from graft.plan.tags import escape_input
from graft.programs.params import ConvertedParams, convert_params
from graft.programs.records import Program
from graft_dsl.python.steps import FlowFunction

_FUNCTION: Final = Node(FUNCTION_NAME, PythonAction("", role="flow"))


def arguments_for_compiled(
    flow: StartableFlow, started: StartedFlow, stored: dict[str, Any], secrets: Collection[str], services: Services
) -> dict[str, Any]:
    """Return the arguments that submit the `stored` params, without defaults. Raises InvalidParams.

    `secrets` names the further params, which are read from secret params of the starter.
    """
    # Remove the params that get a secret. The leader checks those.
    params = tuple(param for param in started.plan.root.params if param.name not in secrets)
    plan = evolve(started.plan, blocks=(evolve(started.plan.root, params=params), *started.plan.blocks[1:]))
    is_object = isinstance(flow, FlowFunction)
    program = Program(plan, Path(started.base), None, None, is_object)
    return _submitted(_convert(program, flow, stored, services), stored)


def arguments_for_deployed(name: str, stored: dict[str, Any], services: Services) -> dict[str, Any]:
    """Return the arguments that submit the `stored` params to a deployed flow. Raises InvalidParams.

    Only the leader has its plan. So the params are converted for both kinds of flow, and the leader chooses.
    """
    params = tuple(Param(param, "any") for param in stored)

    def convert(nodes: tuple[Node, ...]) -> ConvertedParams:
        plan = Plan(name, (Block("flow", name, nodes, params=params),))
        return _convert(Program(plan, Path(), None, None, is_object=False), name, stored, services)

    arguments = _submitted(convert(()), stored)
    for param, value in convert((_FUNCTION,)).typed.items():
        if value != arguments[PARAM_PREFIX + param]:
            arguments[EXACT_PREFIX + param] = value
    return arguments


def _convert(program: Program, flow: StartableFlow, stored: dict[str, Any], services: Services) -> ConvertedParams:
    # The flow has encoded these itself, so they may be pickles.
    decoder = services.decoder(True)
    values = {name: decoder.decode(value) for name, value in stored.items()}
    # A `def` flow may be traced, and its calls must not become steps of the running flow.
    converted = Context().run(convert_params, program, flow, values, services.payloads, checks_early=False)
    if converted.error is not None:
        raise converted.error
    return converted


def _submitted(converted: ConvertedParams, names: Collection[str]) -> dict[str, Any]:
    arguments = {}
    for name in names:
        if name in converted.typed:
            arguments[PARAM_PREFIX + name] = converted.typed[name]
        else:
            arguments[PARAM_PREFIX + name] = escape_input(converted.forms[name])
    return arguments
