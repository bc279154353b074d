"""The protocol between a member and its hosts: round trips, and validation of host messages."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

import attrs
import msgspec
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from graft.errors import AbsentValue
from graft.expressions import ProgramCache
from graft.plan import DeclaredSecret, ErrorRecord, ForEach, Node, Retry, StateField
from graft.plan.actions import PythonAction, RunAction
from graft.plan.artifacts import stored_file
from graft.plan.calls import Activation, encode_activation
from graft.plan.codec import decode_node, encode_node
from graft.worker.assignment import Assignment, Outcome
from graft.worker.hosts import wire
from graft.worker.hosts.process import HostedAttempt, HostProcess
from graft.worker.inputs import names_read
from graft.worker.processes.supervisor_client import SupervisedProcess

TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=12)
VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats(allow_nan=False, allow_infinity=False)
    | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=8,
)
ERRORS = st.recursive(
    st.builds(ErrorRecord, TEXTS, TEXTS, TEXTS),
    lambda inner: st.builds(ErrorRecord, TEXTS, TEXTS, TEXTS, cause=st.lists(inner, max_size=2).map(tuple)),
    max_leaves=4,
)


NOTHING: dict[str, Any] = {}


def assignment(lookup: Callable[[str], Any] = NOTHING.__getitem__, **changes: Any) -> Assignment:
    whole = Assignment(
        run_id="r1",
        key=(1, 2, 3),
        token=4,
        attempt=1,
        path="pick[3]/pack",
        node=Node("pack", RunAction("true")),
        lookup=lookup,
        secrets={"A": DeclaredSecret("A", "env", "TOKEN")},
        base=Path("/some/where"),
        idempotency_key="k",
        programs=ProgramCache(),
        max_result_bytes=1000,
    )
    return replace(whole, **changes)


def read(data, decoder=wire.FROM_HOST):
    (message,) = wire.FrameReader(decoder).feed(data)
    return message


def read_outcome(outcome, a):
    """Send an outcome, or any value in its place, and validate it as the member does."""
    return wire.validate_outcome(read(wire.frame(wire.Settled(1, outcome))).outcome, a)


# To a host


@given(st.dictionaries(TEXTS, VALUES, max_size=4), st.binary(max_size=12).filter(lambda value: b"\0" not in value))
def test_attempt_round_trip(values: dict[str, Any], base: bytes) -> None:
    sent = assignment(values.__getitem__, base=Path(os.fsdecode(base)))
    message = read(wire.frame(wire.make_start(9, 5, tuple(values), sent, 12.5)), wire.FROM_MEMBER)
    assert (message.number, message.node_id, message.deadline) == (9, 5, 12.5)
    got = wire.read_start(message, sent.node, sent.programs)
    assert {name: got.lookup(name) for name in values} == values
    assert replace(got, lookup=sent.lookup).__repr__() == sent.__repr__()


@pytest.mark.parametrize("value", [2**63, 2**64, -(2**63) - 1, 2**1000, 1e308])
def test_large_number_round_trip(value: float) -> None:
    message = read(
        wire.frame(wire.make_start(1, 1, ("a.out",), assignment({"a.out": [value]}.__getitem__), 0.0)), wire.FROM_MEMBER
    )
    assert wire.read_start(message, Node("n", cast(Any, ())), ProgramCache()).lookup("a.out") == [value]


def test_absent_value_round_trip() -> None:
    def lookup(name: str) -> Any:
        raise AbsentValue("it was skipped", hint="use default()")

    message = read(wire.frame(wire.make_start(1, 1, ("a.out",), assignment(lookup), 0.0)), wire.FROM_MEMBER)
    got = wire.read_start(message, Node("n", cast(Any, ())), ProgramCache())
    for name, text in (("a.out", "it was skipped"), ("b.out", "b.out was not sent with the step")):
        with pytest.raises(AbsentValue) as caught:
            got.lookup(name)
        assert caught.value.message == text


def test_node_round_trip() -> None:
    node = Node(
        "pick",
        PythonAction("a:b", ("dict", (("const", "x"), ("var", "fetch.out"))), "process"),
        needs=("fetch",),
        for_each=ForEach(("var", "fetch.out"), "book"),
        retry=Retry(5, on=("http.*",)),
        timeout_ms=500,
        returns=("record", (("n", "int"), ("s", ("optional", "string")))),
    )
    assert decode_node(encode_node(node)) == node
    assert names_read(node) == ("book", "fetch.out", "index")


def test_secrets_are_not_sent() -> None:
    tree = ("dict", (("const", "A"), ("var", "secrets.A")), (("const", "B"), ("var", "run")))
    assert names_read(Node("n", RunAction("true", env=tree))) == ("run",)


# From a host


@given(VALUES)
def test_success_round_trip(value: Any) -> None:
    sent = Outcome("succeeded", msgspec.json.encode(value))
    message = read(wire.settled_frame(7, sent))
    assert message.number == 7
    assert repr(wire.validate_outcome(message.outcome, assignment(max_result_bytes=1 << 20))) == repr(sent)


@given(ERRORS, st.sampled_from(["failed", "timed_out", "cancelled", "lost"]), st.none() | st.integers(0, 2**53 - 1))
def test_failure_round_trip(error: ErrorRecord, status: Any, retry_after_ms: int | None) -> None:
    a = assignment()
    sent = Outcome(status, error=error, retry_after_ms=retry_after_ms if status == "failed" else None)
    got = read_outcome(sent, a)
    assert (got.status, got.value, got.retry_after_ms) == (sent.status, None, sent.retry_after_ms)
    assert got.error == attrs.evolve(error, node=a.path, attempt=a.attempt)


def test_an_inline_step_may_only_request_a_page() -> None:
    """A host that lacks the closure replays the flow, and may need another part of the journal for that."""
    inline = assignment(node=Node("ask", PythonAction("a:b", role="inline")))
    request = Outcome("suspended", adds=encode_activation(Activation(1, 7, needs_page=True)))
    assert repr(read_outcome(request, inline)) == repr(request)
    for adds in (encode_activation(Activation(1, 7)), b"[]", None):
        with pytest.raises(wire.ProtocolError):
            read_outcome(Outcome("suspended", adds=adds), inline)
    with pytest.raises(wire.ProtocolError):
        read_outcome(request, assignment(node=Node("ask", PythonAction("a:b"))))


def test_huge_error_is_truncated() -> None:
    deep = ErrorRecord("a", "b", "c" * 4000, cause=tuple(ErrorRecord("x", "y", "z" * 4000) for _ in range(100)))
    sent = wire.settled_frame(1, Outcome("failed", error=deep))
    assert len(sent) < 10_000
    long = attrs.evolve(deep, title="t" * 100_000, detail="d" * 100_000)
    got = read_outcome(Outcome("failed", error=long), assignment()).error
    assert got is not None
    assert len(msgspec.msgpack.encode(got)) < 20_000


@pytest.mark.parametrize(
    "fields",
    [
        ["succeeded", None, None, None],
        ["succeeded", b"1", {"type": "a", "title": "b"}, None],
        ["succeeded", b"", None, None],
        ["succeeded", b"nul", None, None],
        ["succeeded", b"1 2", None, None],
        ["succeeded", b'"\xff"', None, None],
        ["succeeded", b"[" * 50_000 + b"]" * 50_000, None, None],
        ["succeeded", b'"' + b"x" * 1000 + b'"', None, None],
        ["succeeded", "1", None, None],
        ["succeeded", b"1", None, 5],
        ["failed", None, None, None],
        ["failed", b"1", {"type": "a", "title": "b"}, None],
        ["failed", None, {"type": "a"}, None],
        ["failed", None, {"type": 1, "title": "b"}, None],
        ["failed", None, {"type": "a", "title": "b"}, -1],
        ["failed", None, {"type": "a", "title": "b"}, True],
        ["failed", None, {"type": "a", "title": "b"}, 1.5],
        ["failed", None, {"type": "a", "title": "b"}, 2**53],
        ["done", None, None, None],
        [None, None, None, None],
        [["failed"], None, {"type": "a", "title": "b"}, None],
    ],
)
def test_malformed_outcomes(fields: list[Any]) -> None:
    limit = 1000 if len(str(fields)) < 5000 else 1 << 20
    with pytest.raises(wire.ProtocolError):
        read_outcome(Outcome(*fields), assignment(max_result_bytes=limit))


@pytest.mark.parametrize("fields", [[], [1], [1, {}], [1, None], [1, Outcome("cancelled"), None]])
def test_missing_or_extra_fields_are_rejected(fields):
    with pytest.raises(wire.ProtocolError):
        read(wire.frame(["Settled", *fields]))


def make_outcome(status="succeeded", **fields):
    return Outcome(status, b"1" if status == "succeeded" else None, **fields)


@pytest.mark.parametrize("state", [b"{", b"[1]", b'{"n": "x"}', b'{"other": 1}', b'{"n": 1' + b" " * 70_000 + b"}", {}])
def test_invalid_state_update_is_rejected(state: Any) -> None:
    a = replace(assignment(max_result_bytes=100), state=(StateField("n", "int", "add", "0"),))
    assert read_outcome(make_outcome(state=b'{"n": 1}'), a).state == b'{"n": 1}'
    with pytest.raises(wire.ProtocolError):
        read_outcome(make_outcome(state=state), a)
    with pytest.raises(wire.ProtocolError):
        read_outcome(make_outcome("cancelled", state=b'{"n": 1}'), a)


@pytest.mark.parametrize(
    ("key", "source"),
    [
        ([["code", b"1"]], 1),
        ([["code", b"1"]], "x" * 2000),
        ("code", ""),
        ([["code"]], ""),
        ([["code", "1"]], ""),
        ([["code", b"1", 2]], ""),
        ([["code", b"x" * 100_000]], ""),
    ],
)
def test_malformed_cache_keys(key: Any, source: Any) -> None:
    right = make_outcome(cache_key=[["code", b"1"]], source="r/a")
    assert read_outcome(right, assignment()).cache_key == (("code", b"1"),)
    with pytest.raises(wire.ProtocolError):
        read_outcome(make_outcome(cache_key=key, source=source), assignment())


def test_artifacts_are_validated() -> None:
    encoded = msgspec.json.encode([stored_file("a", 1, "0" * 64)])
    outcome = read_outcome(make_outcome(artifacts=encoded), assignment())
    assert outcome.artifacts == encoded
    for artifacts in (b"[", b"{}", b"[1]", "[]", msgspec.json.encode([stored_file("a", 1, "../x")])):
        with pytest.raises(wire.ProtocolError, match=r"malformed.*artifacts"):
            read_outcome(make_outcome(artifacts=artifacts), assignment())
    for lacks in (None, "../x"):
        with pytest.raises(wire.ProtocolError, match=r"malformed (hash|message: Expected `str`)"):
            read_outcome(make_outcome("lost", lacks=lacks), assignment())


def test_only_expanding_nodes_may_add_nodes() -> None:
    plain = assignment()
    may = replace(plain, node=attrs.evolve(plain.node, expands=True))
    assert read_outcome(make_outcome(adds=b"{}"), may).adds == b"{}"
    for adds, a in ((b"{}", plain), (b"{", may), ("{}", may)):
        with pytest.raises(wire.ProtocolError):
            read_outcome(make_outcome(adds=adds), a)


@pytest.mark.parametrize(
    "fields", [[], ["40%"], [1, 2], ["x" * 201, 1], ["x", -1], ["x", 1 << 53], ["x", True], ["x", 1, 2], [b"x", 1]]
)
def test_malformed_progress(fields: list[Any]) -> None:
    assert read(wire.frame(["Heartbeat", 1, "40%", 5])) == wire.Heartbeat(1, "40%", 5)
    with pytest.raises(wire.ProtocolError):
        read(wire.frame(["Heartbeat", 1, *fields]))


@given(st.lists(st.binary(max_size=40) | st.binary(max_size=8).map(lambda data: len(data).to_bytes(4, "big") + data)))
def test_reader_yields_messages_or_raises_protocol_error(chunks: list[bytes]) -> None:
    frames = wire.FrameReader(wire.FROM_HOST, 64)
    try:
        for chunk in chunks:
            for message in frames.feed(chunk):
                assert isinstance(message, wire.HostMessage)
    except wire.ProtocolError:
        pass


@given(st.lists(st.lists(VALUES, max_size=4), max_size=5), st.data())
def test_frames_survive_arbitrary_chunking(messages: list[list[Any]], data: st.DataObject) -> None:
    messages = [[number, *message] for number, message in enumerate(messages)]
    whole = b"".join(wire.frame(message) for message in messages)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(whole)), max_size=6)))
    frames = wire.FrameReader(msgspec.msgpack.Decoder())
    got = [
        message
        for start, end in zip([0, *cuts], [*cuts, len(whole)], strict=True)
        for message in frames.feed(whole[start:end])
    ]
    assert got == messages


HOST_MESSAGES = st.lists(
    st.one_of(
        st.builds(wire.Accepted, st.lists(st.integers(0, 4), max_size=3)),
        st.builds(wire.Late, st.lists(st.integers(0, 4), max_size=3)),
        st.builds(wire.Settled, st.integers(0, 4), st.just(Outcome("cancelled"))),
        st.builds(wire.Heartbeat, st.integers(0, 4), st.text(max_size=3), st.integers(-1, 5)),
        st.tuples(st.sampled_from(["Ready", "Pong", "Heartbeat", "CacheRequest", "Waiting", -1])),
        st.builds(wire.Pong, st.integers(0, 2)),
        st.lists(VALUES, max_size=4),
    ),
    max_size=12,
)


@given(HOST_MESSAGES)
def test_arbitrary_host_messages_never_drop_or_duplicate_an_attempt(messages: list[tuple[Any, ...]]) -> None:
    """Each message is either accepted or causes the host to be abandoned."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        host = HostProcess(ours, SupervisedProcess(None, 1, "tag"))  # type: ignore[arg-type]
        finished: list[HostedAttempt] = []
        host.on_settled = lambda flight, _: finished.append(flight)
        host.on_returned = finished.extend
        flights = [HostedAttempt(assignment(), lambda _, __: None) for _ in range(3)]
        for flight in flights:
            host.start(flight)
        for message in messages:
            host._feed(wire.frame(message))
        assert len({id(flight) for flight in finished}) == len(finished)
        assert {*map(id, finished), *map(id, host.attempts.values())} == set(map(id, flights))


async def test_reclaim_preserves_read_order() -> None:
    """The reader task may hold data that it has received but not yet processed."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        host = HostProcess(ours, SupervisedProcess(None, 1, "tag"))  # type: ignore[arg-type]
        finished: list[HostedAttempt] = []
        host.on_settled = lambda flight, _: finished.append(flight)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(host._read)
            host.start(HostedAttempt(assignment(), lambda _, __: None))  # never accepted, so it can be reclaimed
            for number in range(2, 2002):
                host.start(HostedAttempt(assignment(), lambda _, __: None))
                data = wire.frame(wire.Accepted([number])) + wire.settled_frame(number, Outcome("succeeded", b"1"))
                cut = number % len(data)
                for chunk in (data[:cut], data[cut:]):
                    theirs.send(chunk)
                    await trio.lowlevel.checkpoint()
                    host.reclaim()
                    assert host.down_reason is None
            while len(finished) < 2000:
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()
