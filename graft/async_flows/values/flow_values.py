"""The params and the results of flows, as the function of an async flow receives them."""

from __future__ import annotations

import copy
from contextlib import suppress
from contextvars import Context
from typing import Any

from graft.plan.tags import has_tags
from graft.usercode.functions import PythonFunction
from graft.usercode.typed_arguments import convert_result
from graft.utilities.type_hints import type_hints
from graft.values import Decoder
from graft_dsl.python.references import needs_cast, stored_json
from graft_dsl.python.steps import FlowFunction


def flow_of(function: PythonFunction) -> FlowFunction:
    """Return the async flow whose function a worker has imported."""
    assert isinstance(function.flow, FlowFunction)
    return function.flow


def restore_defaults(flow: FlowFunction, stored: dict[str, Any], decoder: Decoder) -> dict[str, Any]:
    """Return the params of an async flow whose type only their default tells, given the stored form of all.

    A plan has the JSON of a default, which no annotation such as `dict` could convert back.
    """
    restored = {}
    for name, param in flow.params.items():
        default = param.default
        if default is param.empty or default is None or name not in stored:
            continue
        if stored[name] == stored_json(default) and not isinstance(default, (int, float, str)):
            restored[name] = copy.deepcopy(default)
        elif needs_cast(default) and not has_tags(stored[name]) and name not in type_hints(flow.function):
            kind = dict if isinstance(default, dict) else type(default)
            with suppress(ValueError):
                restored[name] = convert_result(kind, stored[name], decoder)
    return restored


def restore_flow_result(flow: FlowFunction, outputs: Any, decoder: Decoder) -> Any:
    """Return what a flow's function returns, given the stored outputs of a run of it."""
    if flow.is_async:
        return decoder.decode(outputs["result"])
    from graft.programs.results import restore_sub_flow  # lazy: few async flows await a `def` flow

    # The types come from tracing the `def` flow, whose calls must not become steps of the running flow.
    return Context().run(restore_sub_flow, flow, outputs, decoder)


def restore_unknown_result(outputs: Any, decoder: Decoder) -> Any:
    """Return the result of a run whose flow is not available, as `Run.result` does."""
    from graft.programs.results import ResultType  # lazy: as above

    return decoder.stabilize(ResultType.guess(outputs).restore(outputs, decoder))
