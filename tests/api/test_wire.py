"""Round trips of every record through protobuf."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, get_args, get_origin, get_type_hints

import attrs
import pytest

from graft.api.codec import wire_fields
from graft.api.runs import Idle, RunView, StepView
from graft.api.wire import CODEC, RECORDS, pack, unpack
from graft.plan import ErrorRecord, Plan
from graft.plan.deployment import DeclaredSchedule, DeclaredTrigger
from graft.transport.proto import graft_pb2, records_pb2
from tests.api.proto_schema import render
from tests.support.servers import plan_of

PROTO = Path(records_pb2.__file__).with_name("records.proto")
PLAN = plan_of('graft = 1\nname = "x"\n[nodes.a]\nvalue = 1\n')
CAUSE = ErrorRecord("exit.2", "it ended with 2", "detail", "pick[0]/b", 3)
ERROR = ErrorRecord("python.Boom", "boom", "it went wrong", "pick", 2, (CAUSE,))
VALUES: dict[Any, Any] = {
    str: "über",  # a single character could pass for a tuple of one field
    int: (1 << 64) - 1,
    float: 1.5,
    bool: True,
    bytes: b"\0",
    Any: {"a": [1, None, "ü"]},
    dict[str, Any]: {"b": {"c": 1.5}},
    Idle: ((1_100, 1_200), (1_300, 0)),
    Plan: PLAN,
    DeclaredSchedule: DeclaredSchedule("x", every_ms=1000),
    DeclaredTrigger: DeclaredTrigger("file", "file", "/in/*", when=("const", True)),
    ErrorRecord: ERROR,
}


def sample(hint: Any, depth: int = 0) -> Any:
    """Return a value of this type that differs from every default."""
    if hint in VALUES:
        return VALUES[hint]
    if attrs.has(hint):
        hints = get_type_hints(hint)
        return hint(**{field.name: sample(hints[field.name], depth + 1) for field in wire_fields(hint)})
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is tuple:  # steps are recursive
        return (sample(arguments[0], depth + 1),) if depth < 4 else ()
    if origin in (dict, Mapping):
        return {"key": sample(arguments[1])}
    return sample(next(argument for argument in arguments if argument is not type(None)), depth)


RUN: RunView = sample(RunView)


@pytest.mark.parametrize("record", RECORDS, ids=lambda cls: cls.__name__)
def test_every_field_round_trips(record: type) -> None:
    sent = sample(record)
    for field in wire_fields(record):
        assert getattr(sent, field.name) not in (None, "", 0, False, (), {}), f"{field.name} is not tested"
    message = pack(sent)
    assert unpack(record, type(message).FromString(message.SerializeToString())) == sent


@pytest.mark.parametrize("record", RECORDS, ids=lambda cls: cls.__name__)
def test_the_messages_match_the_records(record: type) -> None:
    made = {field.name for field in getattr(records_pb2, record.__name__).DESCRIPTOR.fields}
    assert made == {field.name for field in wire_fields(record)}, "`nox -s generated -- --write` makes them anew"


def test_the_proto_file_is_up_to_date() -> None:
    text = PROTO.read_text()
    assert render(text) == text, f"{PROTO} is old: `nox -s generated -- --write` writes it anew"


def test_the_generated_code_is_up_to_date() -> None:
    """Compare methods and fields; `nox -s generated` compares everything."""
    text, made = PROTO.with_name("graft.proto").read_text(), graft_pb2.DESCRIPTOR
    methods = {method.name for service in made.services_by_name.values() for method in service.methods}
    fields = {
        name: {field.name: str(field.number) for field in message.fields}
        for name, message in made.message_types_by_name.items()
    }
    messages = re.findall(r"^message (\w+) \{(.*?)\}", text, re.MULTILINE | re.DOTALL)
    hint = "graft.proto has changed: `nox -s generated -- --write` makes its code anew"
    assert set(re.findall(r"^  rpc (\w+)", text, re.MULTILINE)) == methods, hint
    assert {name: dict(re.findall(r"(\w+) = (\d+);", body)) for name, body in messages} == fields, hint


def test_none_round_trips() -> None:
    bare = attrs.evolve(RUN, ended_at=None, outputs=None, error=None, waiting=None, params={}, steps=(), counts={})
    assert unpack(RunView, pack(bare)) == bare
    pending = StepView("a", "a", "value", "pending")
    assert unpack(StepView, pack(pending)) == pending


@pytest.mark.parametrize("change", [{"waiting": ""}, {"outputs": {}}, {"outputs": 0}, {"outputs": ""}, {"ended_at": 0}])
def test_empty_values_are_not_none(change: dict[str, Any]) -> None:
    record = attrs.evolve(RUN, **change)
    assert unpack(RunView, pack(record)) == record


def test_an_error_may_nest_deeper_than_messages_can() -> None:
    error = ERROR
    for _ in range(150):
        error = attrs.evolve(ERROR, cause=(error,))
    record = attrs.evolve(RUN, error=error)
    assert unpack(RunView, type(pack(RUN)).FromString(pack(record).SerializeToString())) == record


def test_an_unsupported_type_is_reported() -> None:
    @attrs.frozen
    class Odd:
        number: complex

    with pytest.raises(TypeError, match="complex"):
        CODEC.shapes(Odd)


# records.proto


def test_fields_keep_their_numbers() -> None:
    """Numbers survive adding, removing and reordering fields."""
    before = "message MapView {\n  reserved 2;\n  repeated string names = 4;\n  string gone = 3;\n}\n"
    (block,) = (section for section in render(before).split("\n\n") if "message MapView" in section)
    assert block.splitlines()[2:-1] == ["  reserved 2, 3;", "  uint64 total = 5;", "  repeated string names = 4;"]
    assert render(render(before)) == render(before)
