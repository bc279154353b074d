"""The handle of another run inside an async flow."""

from __future__ import annotations

import zlib
from collections.abc import Awaitable
from typing import Any, Final, NoReturn
from uuid import UUID

from graft.api.handles import AsyncHandle
from graft.api.interaction import check_after
from graft.async_flows.interaction import calling_loop
from graft.async_flows.peers.steps import PeerStep, check_returns, message_arguments
from graft.async_flows.specs import PeerCall, StartableFlow
from graft.errors import RunConflict, UnknownRun, UsageError
from graft.plan.durations import Duration
from graft.values import CodecError, register_codec

_ONLY_OPERATORS: Final = "that is for operators; a flow can send a signal or a request, which the other flow waits for"

# The methods of `graft.AsyncRun` that a flow cannot use, and their alternatives.
_INSTEAD: Final = {
    "approve": _ONLY_OPERATORS,
    "reject": _ONLY_OPERATORS,
    "retry": "catch `graft.RunFailed`, and start a new run",
    "status": "use `result(timeout=0)`, which raises TimeoutError while the run is unfinished, or `state()`",
    "events": "have the other flow call `graft.publish`, and read that with `state()`",
    "stream": "have the other flow call `graft.publish`, and read that with `state()`",
}


class RunHandle(AsyncHandle[Any]):
    """A `graft.AsyncRun` whose methods are steps of the calling flow.

    Attributes:
        id: The id of the run.
        created: See `Run.created`.
    """

    def __init__(self, id: str, flow: StartableFlow | None, flow_name: str, created: bool | None) -> None:
        self.id = id
        self.created = created
        # The source of the result's types, if the caller has named it.
        self._flow = flow
        self._flow_name = flow_name

    def __repr__(self) -> str:
        return f"<graft.AsyncRun {self.id}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, RunHandle) and other.id == self.id

    def __hash__(self) -> int:
        """Return the same hash in every process, so that a replay iterates over a set in the same order."""
        return zlib.crc32(self.id.encode())

    def __getattr__(self, name: str) -> Any:
        if name not in _INSTEAD:
            raise AttributeError(f"the handle of a run has no `{name}`")

        def refuse(*args: object, **kwargs: object) -> NoReturn:
            raise UsageError(f"a flow cannot call `{name}` on another run", hint=_INSTEAD[name])

        return refuse

    def result(self, timeout: Duration | None = None) -> Awaitable[Any]:
        """Wait for the result. See `Run.result`."""
        loop = calling_loop("run.result")
        target = PeerCall("result", self._flow, self._flow_name)
        return PeerStep(loop, "run.result", f"result_{self._flow_name}", target, {"id": self.id}, timeout=timeout)

    def signal(self, name: str | UUID, data: Any = None, *, id: str | None = None) -> Awaitable[None]:
        """Send a signal. See `Run.signal`."""
        loop = calling_loop("run.signal")
        message = message_arguments(loop, name, data, id, is_request=False)
        step_name = f"signal_{message['name']}"
        return PeerStep(
            loop, "run.signal", step_name, PeerCall("signal"), {"id": self.id}, message=message, wrap=lambda _: None
        )

    def request(
        self, name: str, data: Any = None, *, id: str | None = None, timeout: Duration | None = None, returns: Any = Any
    ) -> Awaitable[Any]:
        """Send a request, and return its reply. See `Run.request`."""
        loop = calling_loop("run.request")
        check_returns(returns)
        message = message_arguments(loop, name, data, id, is_request=True)
        target = PeerCall("request", returns=returns)
        step_name = f"request_{message['name']}"
        return PeerStep(loop, "run.request", step_name, target, {"id": self.id}, message=message, timeout=timeout)

    def state(self, *, after: int | None = None, timeout: Duration | None = None, returns: Any = Any) -> Awaitable[Any]:
        """Return the published state. See `Run.state`."""
        loop = calling_loop("run.state")
        check_returns(returns)
        arguments: dict[str, Any] = {"id": self.id}
        if after is None:
            timeout = None
        else:
            arguments["after"] = check_after(after)
        target = PeerCall("state", returns=returns)
        return PeerStep(loop, "run.state", f"state_{self._flow_name}", target, arguments, timeout=timeout)

    def cancel(self, reason: str = "", *, missing_ok: bool = False) -> Awaitable[None]:
        """Request cancellation. See `Run.cancel`."""
        loop = calling_loop("run.cancel")
        arguments = {"id": self.id}
        if reason:
            arguments["reason"] = str(reason)
        # The engine refuses a flow's cancellation only if the run is unknown or has finished.
        ignored = (UnknownRun, RunConflict) if missing_ok else ()
        return PeerStep(loop, "run.cancel", f"cancel_{self._flow_name}", PeerCall("cancel"), arguments, ignored=ignored)


def _refuse_storing(*_: object) -> NoReturn:
    hint = "pass its `id`, and get a new handle with `await graft.aget_run(id)`"
    raise CodecError("is the handle of a run, which cannot be stored", hint=hint)


register_codec(RunHandle, write=_refuse_storing, read=_refuse_storing)
