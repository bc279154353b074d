"""`graft.publish` and `graft.requests`, with which an async flow talks to its callers."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any, Generic, TypeVar, overload

import graft.flow_runtime as flow_runtime
from graft.errors import UsageError
from graft.plan.calls import REQUEST_NAME, REQUEST_PREFIX, invalid_request_name
from graft_dsl.python import calls
from graft_dsl.python.recording import in_async_flow
from graft_dsl.python.verbs import signal

T = TypeVar("T")


def _execution(caller: str) -> Any:
    if not in_async_flow():
        hint = "call it in an `async def` that has `@flow`; a task can use `ctx.emit`"
        raise UsageError(f"`{caller}` was called outside an async flow", hint=hint)
    return flow_runtime.running.get()


def publish(**fields: Any) -> None:
    """Set fields of the run's published state, which callers read with `Run.state`. Other fields keep their values.

    It is not a step. The fields are recorded when the flow next waits or ends, and survive `graft.restart`.

    Args:
        **fields: Values that can be converted to JSON, up to 256 KiB in all.

    Example::

        graft.publish(stage="paid", cents=799)
    """
    _execution("graft.publish").publish(fields)


class Request(Generic[T]):
    """A request from `graft.requests`. Answer it once, now or later, with `reply` or `reject`.

    Attributes:
        id: The id that the caller chose, or a random one.
        data: The payload, converted to the declared type.
    """

    def __init__(self, answer_id: str, data: T) -> None:
        self.id, self.data = answer_id.removeprefix(REQUEST_PREFIX), data
        self._answer_id, self._is_answered = answer_id, False

    def __repr__(self) -> str:
        return f"<graft.Request {self.id}>"

    async def reply(self, value: Any = None) -> None:
        """Send the caller a value, as JSON. Raises UsageError if it is too large, or the request was answered."""
        self._answer("replied", value)

    async def reject(self, reason: str) -> None:
        """Have the caller raise `RequestRejected` with this reason."""
        self._answer("rejected", str(reason))

    def _answer(self, status: str, value: Any) -> None:
        if self._is_answered:
            raise UsageError(f"the request {self.id} was already answered", hint="call `reply` or `reject` once")
        _execution("request.reply").reply(self._answer_id, status, value)
        self._is_answered = True


def receive(name: str, /, **keys: Any) -> Any:
    """Declare the wait for a request. Its template gets a signal name that no flow can spell."""
    return signal(name, **keys)


class _Requests(AsyncIterator[Request[Any]]):
    """An iterator that, unlike an async generator, can be cancelled and used again, or shared by branches."""

    def __init__(self, name: str, kind: Any) -> None:
        self._name, self._options = name, {} if kind is Any else {"returns": kind}

    async def __anext__(self) -> Request[Any]:
        while True:
            answer_id, data, problem = await calls.call_builtin(receive, self._name, self._name, self._options)
            request = Request(answer_id, data)
            if not problem:
                return request
            request._answer("invalid", f"invalid data for request {self._name}: {problem}")


@overload
def requests(name: str, kind: type[T]) -> AsyncIterator[Request[T]]: ...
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
    _execution("graft.requests")
    if not (isinstance(name, str) and REQUEST_NAME.fullmatch(name)):
        raise invalid_request_name(name)
    if isinstance(kind, (str, dict, list)):
        raise TypeError("`graft.requests` takes a Python type, such as `int` or a dataclass")
    return _Requests(name, kind)
