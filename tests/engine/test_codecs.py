"""Round trips of commands and records, and rejection of invalid data."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from msgspec.structs import astuple, replace

from graft.engine.commands import (
    VERSION,
    AddLogChunks,
    AttemptSettled,
    Command,
    Decided,
    Decision,
    DropPlans,
    ForgetResults,
    RecordFiles,
    RegisterMember,
    RemoveRuns,
    RewriteFiles,
    SetClusterConfig,
    StartRun,
    SucceedAttempts,
    SweepRun,
    TimersDue,
    decode_command,
    encode_command,
)
from graft.engine.driver.assignments import with_defaults
from graft.engine.engine import request_digest
from graft.engine.records import (
    ClusterConfig,
    Flow,
    Member,
    Meta,
    Pool,
    Record,
    Run,
    Scope,
    Step,
    close_pause,
    config_from,
    decode_record,
    digest,
    encode_record,
    error_from,
    record_hash,
)
from graft.errors import StoreFormatUnknown
from graft.plan import DeclaredPool, ErrorRecord, Node
from graft.plan.actions import SleepAction
from tests.support.engines import task

ERROR = ErrorRecord(
    "group", "t", cause=(ErrorRecord("exit.1", "a", cause=(ErrorRecord("x", "y"),)), ErrorRecord("z", "w"))
)
CONFIG = ClusterConfig(total=3, kinds=(("run", 1), ("http", 2)), max_runs=4)

RECORDS: list[Record] = [
    Run(no=3, id="r", error=ERROR, near="a", pauses=((1, 2), (3, 0))),
    Run(no=3, id="r"),
    Scope(run=3, no=2, errors=(ERROR, ERROR), todo=(1, 2)),
    Scope(run=3, no=2, todo=()),
    Scope(run=3, no=2),
    Step(run=3, scope=2, ordinal=1, error=ERROR, ran_on="b"),
    Step(run=3, scope=2, ordinal=1),
    Member(id="m", slots=(("*", 1), ("run", 2)), labels=(("gpu", "a"),), node_types=("run",), past=(4, 3)),
    Meta(next_run=3, now=4, wall=5, config=CONFIG, clock_offset=-7, rules=1),
    Meta(),
    Pool(name="f/db", limit=2, count=50, per_ms=1000, debt=7, at=9),
    Flow(name="f", runs=2, served=3),
]
COMMANDS: list[Command] = [
    StartRun(
        "r", "ab", b"{}", reused=((0, b"1"), (2, b"2")), excluded=(1, 3), reused_items=((4, b"{}"),), now=1, wall=2
    ),
    RegisterMember("m", 4, (("*", 1),), labels=(("gpu", ""),), node_types=("run",), rules=1),
    AttemptSettled(1, 0, 2, token=3, status="failed", error=ERROR),
    SucceedAttempts(((1, 0, 2, 3, b"1"), (2, 1, 0, 1, None))),
    Decided(
        1, 1, (Decision(0, 1, "fail", error=ERROR), Decision(0, 2, "go"), Decision(0, 3, "items", reused=((1, b"2"),)))
    ),
    SetClusterConfig(CONFIG),
    SetClusterConfig(CONFIG, (DeclaredPool("gpu", 2, 50, 1000),)),
    StartRun("r", "ab", b"{}", key="prod"),
    RemoveRuns(((1, 2), (3, 1))),
    SweepRun(1, 100),
    AddLogChunks((("r", 1, b"{}"),)),
    RecordFiles((1, 0, 0), 1, b"{}", 2, "warning"),
    RewriteFiles(1, 1, 0, ((0, b"{}"),), 2),
    DropPlans(("ab", "cd"), 4),
    AttemptSettled(1, 0, 2, token=3, status="succeeded", value=b"1", cache_key=(("code", b"1"),), path="a", reason="r"),
    ForgetResults(((b"ab", 1), (b"cd", 2))),
    StartRun("r", "ab", b"{}", no_cache=True),
    StartRun("r", "ab", b"{}", max_parallel=2, keep_going=True),
]


@pytest.mark.parametrize("record", RECORDS, ids=lambda record: type(record).__name__)
def test_record_round_trip(record: Record) -> None:
    data = encode_record(record)
    read = decode_record(record.table, data)
    assert astuple(read) == astuple(record)
    assert [type(value) for value in astuple(read)] == [type(value) for value in astuple(record)]
    assert encode_record(read) == data
    assert record_hash(read, data) != record_hash(read, data + b"\0")


def test_newer_record_version_is_rejected() -> None:
    version, *values = msgspec.msgpack.decode(encode_record(Run()))
    with pytest.raises(StoreFormatUnknown, match="a record of runs has version 2"):
        decode_record("runs", msgspec.msgpack.encode((version + 1, *values)))


@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: type(command).__name__)
def test_command_round_trip(command: Command) -> None:
    read = decode_command(encode_command(command))
    assert read == command
    assert hash(read) == hash(command)  # hashable, so it contains no lists


@pytest.mark.parametrize(
    "data",
    [
        (VERSION + 1, TimersDue.tag, 1, 2),
        (VERSION, 99, 1, 2),
        (VERSION,),
        (VERSION, SetClusterConfig.tag, 1, 2, 3),
        (VERSION, SweepRun.tag),
        (VERSION, AttemptSettled.tag, *[1] * 12),  # an error that is not a table
    ],
)
def test_invalid_command_is_rejected(data: tuple[Any, ...]) -> None:
    with pytest.raises(ValueError, match="not a command: "):
        decode_command(msgspec.msgpack.encode(data))


def test_unknown_command_tag_is_reported() -> None:
    with pytest.raises(ValueError, match="command version 1 tag 99 is unknown to this version of Graft"):
        decode_command(msgspec.msgpack.encode((VERSION, 99)))


def test_config_must_be_a_table_and_ignores_unknown_keys() -> None:
    assert config_from(None) is None
    assert config_from(CONFIG) is CONFIG
    assert config_from({"total": 3, "kinds": [["run", 1]], "later": 9}) == ClusterConfig(total=3, kinds=(("run", 1),))
    with pytest.raises(TypeError, match="expected a cluster configuration table, got list"):
        config_from([1])


def test_error_is_decoded_with_its_causes() -> None:
    assert error_from(None) is None
    assert error_from(ERROR) is ERROR
    table = {"type": "exit.1", "title": "a", "cause": [{"type": "x", "title": "y"}, None]}
    assert error_from(table) == ErrorRecord("exit.1", "a", cause=(ErrorRecord("x", "y"),))


def test_digests_are_nonzero_and_distinct() -> None:
    assert digest(b"") != 0
    assert digest(b"a") != digest(b"b")


def test_the_last_pause_is_closed_once() -> None:
    assert close_pause((), 5) == ()
    assert close_pause(((1, 2),), 5) == ((1, 2),)
    assert close_pause(((1, 2), (3, 0)), 5) == ((1, 2), (3, 5))
    assert close_pause(((3, 0),), 2) == ((3, 3),)  # the clock went back


def test_different_requests_have_different_digests() -> None:
    start = StartRun("r", "ab", b"{}", reused=((0, b"1"),), excluded=(1,))
    assert request_digest(replace(start, run_id="other", base="/b", now=5)) == request_digest(start)
    for changed in (
        {"plan": "cd"},
        {"params": b"{1}"},
        {"reused": ()},
        {"excluded": ()},
        {"reused_items": ((2, b"{}"),)},
    ):
        assert request_digest(replace(start, **changed)) != request_digest(start)


def test_task_inherits_cluster_timeout() -> None:
    config = ClusterConfig(attempt_timeout_ms=500)
    assert with_defaults(task("a"), config) == task("a", timeout_ms=500)
    nap = Node("nap", SleepAction(("const", 5)))
    for node, given in [
        (task("a"), None),
        (task("a"), ClusterConfig()),
        (task("a", timeout_ms=7), config),
        (nap, config),
    ]:
        assert with_defaults(node, given) is node
