"""`graft.publish` and `graft.requests`, with which an async flow talks to its callers."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any, Literal, overload

import msgspec
from attrs import frozen

from graft.async_flows.calls import call_builtin
from graft.async_flows.current import running_loop
from graft.async_flows.step_loop import StepLoop
from graft.async_flows.steps import check_awaited
from graft.errors import UsageError
from graft.plan.calls import REQUEST_NAME, Reply, invalid_request_name
from graft.statuses import REQUEST_PREFIX
from graft.stored_names import keep_released_names
from graft.values.json_data import encode_json
from graft_dsl.python.recording import in_async_flow
from graft_dsl.python.steps import Planned
from graft_dsl.python.verbs import signal


def calling_loop(caller: str) -> StepLoop:
    """Return the loop of the flow that has called the function `caller`. Raises UsageError outside a flow."""
    if not in_async_flow():
        hint = "call it in an `async def` that has `@flow`; a task can use `ctx.emit`"
        raise UsageError(f"`{caller}` was called outside an async flow", hint=hint)
    return running_loop()


def encode_for_callers(loop: StepLoop, value: object, subject: str) -> bytes:
    """Return the JSON of a value that callers will see. Raises UsageError."""
    check_awaited(value)
    with loop.serving():
        data = encode_json(value, subject)
        has_secret = loop.is_live and loop.services.has_secret(data)
    if has_secret:
        # The flow must not catch this, since a replay may have other secrets.
        loop.refuse(f"{subject} contains a secret", "callers would see it: send something else")
    return data


def publish(**fields: Any) -> None:
    """Set fields of the run's published state, which callers read with `Run.state`. Other fields keep their values.

    It is not a step. The fields are recorded when the flow next waits or ends, and survive `graft.restart`.

    Args:
        **fields: Values that can be converted to JSON, up to 256 KiB in all.

    Example::

        graft.publish(stage="paid", cents=799)
    """
    loop = calling_loop("graft.publish")
    if loop.is_draining:
        return
    encoded = {name: encode_for_callers(loop, value, f"the field `{name}`") for name, value in fields.items()}
    encode_for_callers(loop, list(fields), "the name of a field")
    loop.reactions.publish(loop.position, encoded)


@frozen
class ReceivedRequest:
    """The result of the step that waits for a request."""

    # The id of the answer that carries the request.
    answer_id: str
    data: Any
    # Why the data does not match the declared type, if it does not.
    problem: str = ""


class Request[T]:
    """A request from `graft.requests`. Answer it once, now or later, with `reply` or `reject`.

    Attributes:
        id: The id that the caller chose, or a random one.
        data: The payload, converted to the declared type.
    """

    def __init__(self, answer_id: str, data: T) -> None:
        self.id = answer_id.removeprefix(REQUEST_PREFIX)
        self.data = data
        self._answer_id = answer_id
        self._is_answered = False

    def __repr__(self) -> str:
        return f"<graft.Request {self.id}>"

    async def reply(self, value: Any = None) -> None:
        """Send the caller a value, as JSON. Raises UsageError if it is too large, or the request was answered."""
        self._answer("replied", value)

    async def reject(self, reason: str) -> None:
        """Have the caller raise `RequestRejected` with this reason."""
        self._answer("rejected", str(reason))

    def _answer(self, status: Literal["replied", "rejected", "invalid"], value: object) -> None:
        if self._is_answered:
            raise UsageError(f"the request {self.id} was already answered", hint="call `reply` or `reject` once")
        loop = calling_loop("request.reply")
        if not loop.is_draining:
            data = encode_for_callers(loop, value, "the reply")
            loop.reactions.reply(loop.position, Reply(self._answer_id, status, msgspec.Raw(data)))
            if loop.parking is not None:
                loop.parking.note_reply(loop.position)
        self._is_answered = True


def receive(name: str, /, **keys: Any) -> Planned[Any]:
    """Declare the wait for a request. Its template gets a signal name that no flow can spell."""
    return signal(name, **keys)


class _Requests(AsyncIterator[Request[Any]]):
    """An iterator that, unlike an async generator, can be cancelled and used again, or shared by branches."""

    def __init__(self, name: str, kind: Any) -> None:
        self._name = name
        self._options = {} if kind is Any else {"returns": kind}

    async def __anext__(self) -> Request[Any]:
        while True:
            received = await call_builtin(receive, self._name, self._name, self._options)
            assert isinstance(received, ReceivedRequest)
            request = Request(received.answer_id, received.data)
            if not received.problem:
                return request
            request._answer("invalid", f"invalid data for request {self._name}: {received.problem}")


@overload
def requests[T](name: str, kind: type[T]) -> AsyncIterator[Request[T]]: ...
@overload
def requests(name: str, kind: Any = Any) -> AsyncIterator[Request[Any]]: ...
def requests(name: str, kind: Any = Any) -> AsyncIterator[Request[Any]]:
    """Iterate over the requests that callers send with `Run.request`, each once and in order.

    Each wait is a step, like `signal`. The iterator never ends, and a cancelled wait loses no request.

    Args:
        name: The name of the requests.
        kind: The type of their data. A request that does not match it is refused, and the flow never sees it.

    Example::

        async for request in graft.requests("add", Item):
            items.append(request.data)
            await request.reply(len(items))
    """
    calling_loop("graft.requests")
    if not (isinstance(name, str) and REQUEST_NAME.fullmatch(name)):
        raise invalid_request_name(name)
    if isinstance(kind, (str, dict, list)):
        raise TypeError("`graft.requests` takes a Python type, such as `int` or a dataclass")
    return _Requests(name, kind)


keep_released_names(__name__)
