"""Mocks of whole flows, which replace a sub-flow or the flow of a started run.

The block of a mocked flow keeps its name, params and limits, and runs another async flow: the test's own fake, or one
that only awaits a task with the flow's signature. That task is then mocked like any other.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, get_origin

from attrs import evolve

from graft.errors import UsageError
from graft.plan import Block, Node, Plan, Retry, Tree
from graft.plan.actions import PythonAction
from graft.plan.calls import FUNCTION_NAME, is_async
from graft.sim.in_process.program import Program
from graft.use_cases.flows.flow_objects import base_of, compile_in_process
from graft.use_cases.flows.loading import compile_flow
from graft.utilities.type_hints import type_hints
from graft_dsl.python.steps import FlowFile, FlowFunction, Planned, Task

MockableFlow = FlowFunction | FlowFile


def stand_in_task(flow: MockableFlow) -> Task[..., Any]:
    """Return a task with the name and the signature of a flow, which only a mock gives a result."""

    def step(*args: Any, **kwargs: Any) -> Any:
        raise UsageError(f"the mock of `{step.__name__}` has no result", hint="give it `returns`")

    return Task(_with_signature_of(flow, step), {})


def stand_in_flow(flow: MockableFlow, task: Task[..., Any]) -> FlowFunction:
    """Return an async flow that awaits `task` in place of `flow`."""

    async def stand_in(**params: Any) -> Any:
        return await task(**params)

    return FlowFunction(_with_signature_of(flow, stand_in), {})


def _with_signature_of(flow: MockableFlow, function: Callable[..., Any]) -> Callable[..., Any]:
    if isinstance(flow, FlowFunction):
        name = flow.function.__name__
        params = list(flow.params.values())
        hints = type_hints(flow.function)
    else:
        name = flow.path.name.partition(".")[0]
        params = [inspect.Parameter(param, inspect.Parameter.POSITIONAL_OR_KEYWORD) for param in flow.params or ()]
        hints = {}
    if Planned in (hints.get("return"), get_origin(hints.get("return"))):
        del hints["return"]
    function.__name__ = name
    function.__annotations__ = hints
    function.__signature__ = inspect.Signature(params)  # type: ignore[attr-defined]
    return function


class FlowReplacer:
    """The rewriting of plans for a test. `fakes` has the async flow that replaces each mocked one."""

    def __init__(self, program: Program, fakes: dict[MockableFlow, FlowFunction]) -> None:
        # An async flow is identified by its function. Only its name remains of any other flow in a plan.
        self._by_target: dict[str, str] = {}
        self._by_name: dict[str, str] = {}
        for flow, fake in fakes.items():
            if isinstance(flow, FlowFile):
                self._by_name[compile_flow(str(flow.path), allow_outside=True).plan.name] = program.target_of(fake)
            elif flow.is_async:
                self._by_target[program.target_of(flow)] = program.target_of(fake)
            else:
                plan = compile_in_process(flow, base_of(flow), program.target_of).plan
                self._by_name[plan.name] = program.target_of(fake)

    def replace(self, plan: Plan, *, keeps_root: bool) -> Plan:
        blocks = tuple(map(self._replace_block, plan.blocks))
        if keeps_root:
            return evolve(plan, blocks=(plan.root, *blocks[1:]))
        return evolve(plan, blocks=blocks, hooks=plan.hooks if blocks[0] is plan.root else ())

    def _replace_block(self, block: Block) -> Block:
        if is_async(block):
            *validators, function = block.nodes
            assert isinstance(function.action, PythonAction)
            if (target := self._by_target.get(function.action.target)) is None:
                return block
            return evolve(block, nodes=(*validators, evolve(function, action=evolve(function.action, target=target))))
        if block.kind != "flow" or block.name not in self._by_name:
            return block

        arguments = ((("const", param.name), ("attr", ("var", "params"), param.name)) for param in block.params)
        action = PythonAction(self._by_name[block.name], ("dict", *arguments), role="flow")
        function = Node(FUNCTION_NAME, action, retry=Retry(attempts=1))
        return evolve(block, nodes=(function,), finals=(), state=(), outputs=_outputs_of_result(block.outputs))


def _outputs_of_result(outputs: Tree | None) -> Tree | None:
    """Return the outputs of a DAG flow for the value that its mock returns, which is a table if it has several."""
    result = ("var", f"{FUNCTION_NAME}.out")
    if outputs is None or outputs == ("dict",):
        return outputs
    if outputs[0] == "dict" and [key for key, _ in outputs[1:]] == [("const", "result")]:
        return ("dict", (("const", "result"), result))
    return result
