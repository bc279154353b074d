"""The methods that the handle of a run has both inside and outside flows.

`graft.astart` is annotated to return the library's `AsyncRun`, but in a flow it returns a `RunHandle`, whose methods
are steps. Both implement this protocol, so that a call which passes a type check works in either place.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Protocol
from uuid import UUID

from graft.plan.durations import Duration


class AsyncHandle[R](Protocol):
    """A handle of a run whose methods are awaited. `graft.Run` documents them."""

    id: str
    created: bool | None

    def result(self, timeout: Duration | None = None) -> Awaitable[R]: ...

    def signal(self, name: str | UUID, data: Any = None, *, id: str | None = None) -> Awaitable[None]: ...

    def request(
        self, name: str, data: Any = None, *, id: str | None = None, timeout: Duration | None = None, returns: Any = Any
    ) -> Awaitable[Any]: ...

    def state(
        self, *, after: int | None = None, timeout: Duration | None = None, returns: Any = Any
    ) -> Awaitable[Any]: ...

    def cancel(self, reason: str = "", *, missing_ok: bool = False) -> Awaitable[None]: ...
