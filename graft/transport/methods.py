"""The methods of `graft.proto`, one row each: what it takes and gives, who may call it, whether it changes something.

The server, the client, the handlers and the page docs/reference/roles.md read this table. What is not in it cannot be
called by anybody.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

from attrs import frozen
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message_factory import GetMessageClass

from graft.security.roles import CALLERS
from graft.transport.proto import graft_pb2

PACKAGE: Final = "graft.v1"


@frozen
class Method:
    """`request` and `reply` are classes of messages; with `takes_stream` and `gives_stream` there are many of them."""

    service: str
    name: str
    request: type
    reply: type
    takes_stream: bool
    gives_stream: bool
    callers: frozenset[str]  # roles
    changes: bool
    is_dense: bool  # its replies are sent as they are, never packed
    answers_each: bool  # request of a stream by itself, whichever is done first

    @property
    def verb(self) -> str:
        """What handlers and the client call it: `start_many` of `StartMany`."""
        return re.sub(r"(?<!^)(?=[A-Z])", "_", self.name).lower()


def _row(about: MethodDescriptor) -> Method:
    rule: Any = about.GetOptions().Extensions[graft_pb2.rule]
    return Method(
        service=about.containing_service.name,
        name=about.name,
        request=GetMessageClass(about.input_type),
        reply=GetMessageClass(about.output_type),
        takes_stream=about.client_streaming,
        gives_stream=about.server_streaming,
        callers=CALLERS[graft_pb2.Callers.Name(rule.callers)],
        changes=rule.changes,
        is_dense=rule.dense,
        answers_each=rule.each,
    )


METHODS: Final[dict[str, Method]] = {
    f"{service.name}/{about.name}": _row(about)
    for service in graft_pb2.DESCRIPTOR.services_by_name.values()
    for about in service.methods
}
FOREIGN: Final = ("Health/Check", "Health/Watch", "ServerReflection/ServerReflectionInfo")
"""Of other contracts. They read, and every role may call them."""
LARGE_FILE: Final = "File"
"""Not a method, but permitted like one: a large file over a connection of its own (`file_stream`)."""


def callers_of(method: str) -> frozenset[str]:
    """The roles that may call `method` ("Workflows/Start")."""
    if method in FOREIGN:
        return CALLERS["READERS"]
    if method == LARGE_FILE:
        return CALLERS["MEMBERS"]
    return METHODS[method].callers if method in METHODS else CALLERS["NOBODY"]


def may_call(method: str, roles: frozenset[str]) -> bool:
    """True if one of `roles` may call `method`."""
    return not roles.isdisjoint(callers_of(method))


class Answers(Protocol):
    """Of a stream whose method `answers_each`. Its handler gets this with every request, must not wait, and calls one
    of the three once, now or later."""

    def give(self, reply: Any) -> None: ...

    def give_later(self, work: Callable[[], Awaitable[Any]]) -> None:
        """What `work` returns, in a task that ends with the stream. If it raises, that ends the stream."""
        ...

    def fail(self, error: Exception) -> None:
        """End the stream."""
        ...


def handlers_of(service: str, answers: object) -> dict[str, Any]:
    """The methods of `answers` that answer those of a service, by their name in the contract.

    What only members call is answered elsewhere: it is asked before there is a cluster.
    """
    asked = [each for each in METHODS.values() if each.service == service and each.callers != CALLERS["MEMBERS"]]
    return {each.name: getattr(answers, each.verb) for each in asked}
