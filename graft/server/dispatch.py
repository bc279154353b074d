"""The services of a member, which are offered before there is anybody to answer, and after: who asks then hears why."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from functools import partial
from typing import Any

from graft.errors import NotReady
from graft.transport.calls import Caller, Services
from graft.transport.methods import METHODS


class Dispatch:
    """Hands every call to whoever answers it at that moment. `handlers`: by service and method.

    `waits_for` says what the member waits for before it takes part in a cluster; "" otherwise.
    """

    def __init__(self, member: str) -> None:
        self._member = member
        self.handlers: dict[str, Mapping[str, Any]] = {}
        self.waits_for = ""
        self._is_closed = False

    def close(self) -> None:
        """The member ends, and its server last: nobody answers any more."""
        self.handlers.clear()
        self._is_closed = True

    def services(self) -> Services:
        """Every method of the contract."""
        found: dict[str, dict[str, Any]] = {"Cluster": {}, "Workflows": {}}
        for each in METHODS.values():
            if each.service in found:
                ask = self._stream if each.gives_stream and not each.answers_each else self._call
                found[each.service][each.name] = partial(ask, each.service, each.name)
        return found

    def not_ready(self) -> str:
        """Why the member answers nothing."""
        if self._is_closed:
            return f"{self._member} is stopping"
        why = f": {self.waits_for}" if self.waits_for else ""
        return f"{self._member} does not take part in a cluster yet{why}"

    def _handler(self, service: str, method: str) -> Any:
        handler = self.handlers.get(service, {}).get(method)
        if handler is None:
            raise NotReady(self.not_ready(), hint="try again")
        return handler

    def _call(self, service: str, method: str, *arguments: Any) -> Any:
        return self._handler(service, method)(*arguments)

    async def _stream(self, service: str, method: str, request: Any, caller: Caller) -> AsyncGenerator[Any, None]:
        async with aclosing(self._handler(service, method)(request, caller)) as replies:
            async for reply in replies:
                yield reply  # noqa: ASYNC119 - the transport closes it
