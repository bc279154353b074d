"""Malformed requests that the Graft client never sends are rejected with clear errors."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from graft.errors import GraftError, InvalidParams, PlanError, UnknownRun, UsageError
from graft.member.embedded.engine import open_embedded
from graft.plan import encode
from graft.service.grpc_adapter import workflow_handlers
from graft.service.local import LocalService
from graft.transport.calls import anonymous_caller
from graft.transport.proto import graft_pb2 as pb
from graft_dsl import compile_text

FLOW = """
graft = 1
name = "f"
[params]
x = { type = "int", default = 1 }
[nodes.each]
value = "${ item }"
for_each = "${ range(3) }"
[nodes.a]
value = "${ params.x }"
"""
HERE = anonymous_caller("here")
DEEP = b"[" * 100_000 + b"]" * 100_000


@asynccontextmanager
async def handlers(base: Path) -> AsyncIterator[Any]:
    async with open_embedded(base / ".graft", ephemeral=True) as engine:
        yield workflow_handlers(LocalService(engine))


def start(**fields: Any) -> pb.StartRequest:
    plan = encode(compile_text(FLOW, filename="flow.toml", base=Path()).plan)
    return pb.StartRequest(**({"plan": plan, "base": "/tmp"} | fields))


def changed(right: bytes, wrong: bytes) -> dict[str, Any]:
    plan = start().plan
    assert right in plan
    return {"plan": plan.replace(right, wrong, 1)}


BAD_STARTS: dict[str, tuple[dict[str, Any], type[GraftError]]] = {
    "params that are cut off": ({"params": b"{"}, InvalidParams),
    "params that are no text": ({"params": b'{"x":"\xff"}'}, InvalidParams),
    "params as deep as the sea": ({"params": b'{"x":' + DEEP + b"}"}, InvalidParams),
    "params that are a list": ({"params": b"[]"}, InvalidParams),
    "a number too large": ({"params": b'{"x":' + b"9" * 5000 + b"}"}, InvalidParams),
    "a given result that is cut off": ({"given": {"a": b"{"}}, InvalidParams),
    "a given result that is nothing": ({"given": {"a": b""}}, InvalidParams),
    "a given result that is deep": ({"given": {"a": DEEP}}, InvalidParams),
    "state updates that are null": ({"given_updates": b"null"}, UsageError),
    "state updates that are an empty list": ({"given_updates": b"[]"}, UsageError),
    "a directory with a zero in it": ({"base": "/tmp/\0"}, UsageError),
    "a directory as long as a novel": ({"base": "/x" * 100_000}, UsageError),
    "an id with a line in it": ({"run_id": "a\n"}, UsageError),
    "an id that is too long": ({"run_id": "a" * 201}, UsageError),
    "a node that is not there": ({"excluded": ["nobody"]}, UsageError),
    "a plan that is none": ({"plan": b"\xff\0"}, GraftError),
    "a plan as deep as the sea": ({"plan": b'{"format":1,"plan":' + DEEP + b"}"}, GraftError),
    "a variable that has no name": (changed(b'["var","item"]', b'["var",["item"]]'), PlanError),
    "a type that is none": (changed(b'"returns":null', b'"returns":[[]]'), PlanError),
    "a default that is cut off": (changed(b'"default":"1"', b'"default":"["'), PlanError),
    "a number in the place of a record": (changed(b'"for_each":null', b'"for_each":0'), PlanError),
    "a timeout beyond all time": (changed(b'"timeout_ms":null', b'"timeout_ms":18446744073709551615'), PlanError),
    "no time at all": (changed(b'"total_timeout_ms":null', b'"total_timeout_ms":0'), PlanError),
    "less than no time": (changed(b'"total_timeout_ms":null', b'"total_timeout_ms":-9000000000000'), PlanError),
    "a map that never starts an item": (changed(b'"max_parallel":null', b'"max_parallel":0'), PlanError),
    "fewer than no items": (changed(b'"tolerate":0', b'"tolerate":-1'), PlanError),
    "a priority that is a text": (changed(b'"returns":null', b'"priority":["const","a"],"returns":null'), PlanError),
    "nothing": ({"plan": b""}, GraftError),
}


@pytest.mark.parametrize("name", BAD_STARTS)
async def test_invalid_start_is_rejected_with_short_message(tmp_path: Path, name: str) -> None:
    fields, error = BAD_STARTS[name]
    async with handlers(tmp_path) as handler:
        with pytest.raises(error) as caught:
            await handler["Start"](start(**fields), HERE)
        assert len(caught.value.message) < 1000
        assert not (await handler["List"](pb.ListRequest(), HERE)).runs


PATHS = (
    "each[²]",
    "each[٣]",
    "each[99999999999]",
    f"each[{'9' * 5000}]",
    "each[-1]",
    "each[",
    "//",
    "a/b",
    "a[0]",
    "\0",
)


@pytest.mark.parametrize("path", PATHS, ids=range(len(PATHS)))
async def test_invalid_path_is_reported_as_unknown(tmp_path: Path, path: str) -> None:
    async with handlers(tmp_path) as handler:
        run_id = (await handler["Start"](start(), HERE)).run_id
        async for _ in handler["Watch"](pb.WatchRequest(run_id=run_id), HERE):
            pass
        with pytest.raises(UnknownRun):
            await handler["Step"](pb.StepRequest(run_id=run_id, path=path), HERE)
        for operation in ("cancel", "retry"):
            with pytest.raises(UnknownRun):
                await handler["Act"](pb.ActRequest(act=operation, run_id=run_id, path=path), HERE)


@pytest.mark.parametrize(
    "fields", [{"act": ""}, {"act": "start_run"}, {"act": "_key"}, {"act": "resume", "path": "a"}, {"act": "é" * 1000}]
)
async def test_unsupported_operation_is_rejected(tmp_path: Path, fields: dict[str, Any]) -> None:
    async with handlers(tmp_path) as handler:
        run_id = (await handler["Start"](start(), HERE)).run_id
        with pytest.raises(UsageError, match="cannot do") as caught:
            await handler["Act"](pb.ActRequest(run_id=run_id, **fields), HERE)
        assert len(caught.value.message) < 200


@pytest.mark.parametrize(
    ("operation", "lacks"),
    [("upgrade", "plan"), ("resolve", "path"), ("approve", "path"), ("reject", "path"), ("signal", "name")],
)
async def test_missing_operation_argument_is_reported(tmp_path: Path, operation: str, lacks: str) -> None:
    async with handlers(tmp_path) as handler:
        with pytest.raises(UsageError, match=f"{operation}: missing a required argument: '{lacks}'"):
            await handler["Act"](pb.ActRequest(act=operation, run_id="r"), HERE)


@pytest.mark.parametrize("after", [1 << 20, 1 << 62, (1 << 64) - 1])
async def test_cursor_past_the_end_returns_no_events(tmp_path: Path, after: int) -> None:
    async with handlers(tmp_path) as handler:
        run_id = (await handler["Start"](start(), HERE)).run_id
        async for _ in handler["Watch"](pb.WatchRequest(run_id=run_id), HERE):
            pass
        behind = pb.WatchRequest(run_id=run_id, after=after)
        if after > 1 << 20:
            assert [event async for event in handler["Watch"](behind, HERE)] == []
        reply = await handler["Events"](pb.EventsRequest(run_id=run_id, after=after, limit=(1 << 32) - 1), HERE)
        assert reply.ended
