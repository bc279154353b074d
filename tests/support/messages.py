"""Hypothesis strategies for all peer messages, derived from their type hints."""

from __future__ import annotations

import typing
from typing import Any

import msgspec
from hypothesis import strategies as st

from graft.raft.messages import Message
from graft.raft.records import Configuration, Entry, RaftMember, RaftRecord, SnapshotMeta
from graft.transport.rpc_endpoint import RpcMessage

KINDS: tuple[type[RaftRecord], ...] = (*typing.get_args(Message), *typing.get_args(RpcMessage))
numbers = st.one_of(st.integers(0, 300), st.integers(0, 2**64 - 1))


def _of(hint: Any) -> st.SearchStrategy[Any]:
    if isinstance(hint, type) and issubclass(hint, RaftRecord):
        return records(hint)
    if typing.get_origin(hint) is typing.Literal:
        return st.sampled_from(typing.get_args(hint))
    if typing.get_origin(hint) is tuple:
        inner = [_of(argument) for argument in typing.get_args(hint) if argument is not Ellipsis]
        if Ellipsis in typing.get_args(hint):
            return st.lists(inner[0], max_size=3).map(tuple)
        return st.tuples(*inner)
    if type(None) in typing.get_args(hint):
        return st.one_of(
            *(st.none() if argument is type(None) else _of(argument) for argument in typing.get_args(hint))
        )
    return {int: numbers, str: st.text(max_size=20), bytes: st.binary(max_size=50), bool: st.booleans()}[hint]


def records(kind: type[RaftRecord]) -> st.SearchStrategy[Any]:
    hints = typing.get_type_hints(kind)
    return st.builds(kind, **{field.name: _of(hints[field.name]) for field in msgspec.structs.fields(kind)})


messages = st.one_of([records(kind) for kind in KINDS])


def example(kind: type[RaftRecord]) -> Any:
    """Return a message whose fields have distinct, non-default values."""
    counter = iter(range(1, 100))

    def value(hint: Any) -> Any:
        number = next(counter)
        if hint is Configuration:
            return Configuration(
                (RaftMember("a", number), RaftMember("b", 2, "learner")), (RaftMember("a", 1),), (("c", 3),)
            )
        if hint is SnapshotMeta:
            return SnapshotMeta("s", number, 2, value(Configuration), 3, 4, "crc", 5, 6)
        if hint in (Entry, Entry | None):
            return Entry(number, 2, 1, b"data")
        if typing.get_origin(hint) is tuple:
            return (Entry(number, 2, 1, b"data"), Entry(number + 1, 2, 0, b""))
        if hint is bool:
            return True
        return {str: f"text{number}", bytes: b"bytes%d" % number}.get(hint, number)

    hints = typing.get_type_hints(kind)
    return kind(*(value(hints[field.name]) for field in msgspec.structs.fields(kind)))
