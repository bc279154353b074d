"""The awaitable for an operation on another run, and the checks of its arguments."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NoReturn
from uuid import UUID

import msgspec

from graft.async_flows.interaction import encode_for_callers
from graft.async_flows.pending import StepCall
from graft.async_flows.scopes import fail_after
from graft.async_flows.specs import PeerCall, StepSpec
from graft.async_flows.step_loop import StepLoop
from graft.async_flows.steps import FlowAwaitable, await_call, check_awaited, prepare_call
from graft.errors import UsageError
from graft.plan.calls import REQUEST_NAME, invalid_request_name, signal_text
from graft.plan.defaults import CHANGED_ARGUMENT, PATHS_ARGUMENT
from graft.plan.durations import Duration, check_timeout
from graft.plan.peers import MAX_MESSAGE_BYTES
from graft.plan.tags import escape_input
from graft.values.defaults import changed_fields, default_paths
from graft_dsl.grammar.names import sanitize_name


class PeerStep(FlowAwaitable):
    """One operation, which starts when it is awaited.

    Args:
        function: The function or method that the flow has called, for messages.
        name: The name of the step, which need not be valid yet.
        arguments: The arguments that are stored like those of a task.
        message: The result of `message_arguments`, if the operation sends one.
        timeout: How long to wait before raising TimeoutError.
        wrap: Builds the value that the flow receives from the step's result.
        ignored: The exceptions instead of which the flow receives None.
    """

    def __init__(
        self,
        loop: StepLoop,
        function: str,
        name: str,
        target: PeerCall,
        arguments: Mapping[str, Any],
        *,
        message: Mapping[str, Any] | None = None,
        timeout: Duration | None = None,
        wrap: Callable[[Any], object] = lambda result: result,
        ignored: tuple[type[Exception], ...] = (),
    ) -> None:
        # `__del__` needs these, also if the arguments are refused.
        self._loop = loop
        self._number = 0
        self._wrap = wrap
        self._ignored = ignored
        self._seconds = check_timeout(timeout)
        spec = StepSpec(sanitize_name(name), target, {})
        spec.add_arguments(dict(arguments))
        if self._seconds == 0:
            # A cancel scope would expire before the step has looked at the run.
            spec.arguments["poll"] = True
            self._seconds = None
        call = prepare_call(loop, spec)
        assert isinstance(call, StepCall)
        message = dict(message or {})
        for argument in (PATHS_ARGUMENT, CHANGED_ARGUMENT):
            if marks := message.pop(argument, None):
                call.marks[argument] = marks
        call.arguments |= message
        spec.arguments |= message
        self._call = call
        super().__init__(loop, function)

    def undo(self, *args: object, **kwargs: object) -> NoReturn:
        self._loop.refuse(f"`{self._name}` cannot have an undo", "use `try` and `except` to cancel or notify the run")

    async def _run(self) -> Any:
        try:
            return await self._await_result()
        except self._ignored:
            return None

    async def _await_result(self) -> Any:
        if self._seconds is None:
            return self._wrap(await await_call(self._loop, self._call))
        try:
            with fail_after(self._seconds):
                result = await await_call(self._loop, self._call)
        except TimeoutError as error:
            # The scope's own exception is raised, because the rules of cancellation recognize it.
            error.args = (f"`{self._call.spec.name}` has not finished in {self._seconds:g} s; the other run continues",)
            raise
        return self._wrap(result)


def message_arguments(
    loop: StepLoop, name: str | UUID, data: object, id: object, *, is_request: bool
) -> dict[str, Any]:
    """Return the stored arguments of a signal or a request. Raises TypeError or UsageError."""
    kind = "request" if is_request else "signal"
    check_awaited(name)
    name = signal_text(name)
    if not (isinstance(name, str) and isinstance(id, str | None)):
        raise TypeError(f"the name and the id of a {kind} must be strings")
    if not f"{name}{id}".isprintable():
        raise UsageError(f"the name {name!r:.80} or its id has a character that is not printable")
    if is_request and not REQUEST_NAME.fullmatch(name):
        raise invalid_request_name(name)

    # A member of a string enum is stored as its value.
    arguments: dict[str, Any] = {"name": str.__str__(name), "data": None}
    if id:
        arguments["message_id"] = str.__str__(id)
    if not loop.is_draining:
        encoded = encode_for_callers(loop, data, f"the {kind} `{name}`")
        if len(encoded) > MAX_MESSAGE_BYTES:
            problem = f"the {kind} `{name}` has {len(encoded):,} bytes; a flow can send at most {MAX_MESSAGE_BYTES:,}"
            raise UsageError(problem, hint="send a reference to the data, or pass it as a param of a new run")
        arguments["data"] = escape_input(msgspec.json.decode(encoded))
        if loop.services.release:
            arguments[PATHS_ARGUMENT] = default_paths(data)
            arguments[CHANGED_ARGUMENT] = changed_fields(data)
    return arguments


def check_returns(returns: object) -> None:
    """Raise TypeError if `returns` is written in the syntax of a flow file."""
    if isinstance(returns, (str, dict, list)):
        raise TypeError("`returns` takes a Python type, such as `int` or a dataclass")
