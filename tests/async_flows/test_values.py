"""A task's result or exception reaches its flow unchanged, and is the same after a restart and an upgrade."""

import asyncio
import json
import os
import sqlite3
import subprocess
import sys
import threading
from collections import namedtuple
from dataclasses import dataclass

import pytest
import sqlalchemy

import graft
from graft import StepFailed, flow, signal, task
from graft.errors import GraftError, RunConflict
from tests.async_flows.sites import eviction, local, probe, steady_clock  # noqa: F401
from tests.async_flows.test_upgrades import project  # noqa: F401
from tests.support.forking import forked

# ruff: noqa: F811

# Values


@task
async def query(columns):
    return namedtuple("Row", columns)(**columns)


@flow
async def books():
    first, second = await asyncio.gather(query({"debit": 1, "credit": 2}), query({"credit": 30, "debit": 40}))
    return [first.debit, first.credit, second.debit, second.credit, first == await query({"debit": 1, "credit": 2})]


async def test_named_tuples_with_one_name_keep_their_own_fields(local, eviction):
    assert await local.run(books) == [1, 2, 40, 30, True]


@flow
async def cached_rows():
    rows = [await query(columns, cache="1h") for columns in ({"a": 1, "b": 2}, {"b": 1, "a": 2})]
    await signal("go")
    return [await echo(row._asdict()) for row in rows]


async def test_cached_rows_keep_their_fields_across_a_crash(local):
    for run_id in "ab":
        await local.start(cached_rows, run_id)
        await local.reach("go", run_id=run_id)
        await local.crash()
        await local.runs.signal(run_id, "go")
        assert await local.result(run_id) == [{"a": 1, "b": 2}, {"a": 2, "b": 1}]
    assert local.steps("b")["query"].reason.startswith("taken from a/query")


@flow
async def cached_calls():
    return [await echo(number, cache="1h") for number in range(4)]


async def test_cached_calls_follow_each_other_as_the_graph_grows(local):
    assert await local.run(cached_calls) == [0, 1, 2, 3]


@task
async def echo(value):
    return value


@flow
async def own_class():
    @dataclass
    class Point:
        x: int

    point = Point(1)
    results = [await echo(point), await echo(point)]
    return [(result == point, isinstance(result, Point)) for result in results]


async def test_a_class_of_the_flow_function_comes_back_in_concurrent_runs(local, eviction):
    for run_id in "ab":
        await local.start(own_class, run_id)
    assert [await local.result(run_id) for run_id in "ab"] == [[(True, True)] * 2] * 2


@task
async def make_price():
    @dataclass
    class Price:
        cents: int

        def doubled(self):
            return 2 * self.cents

    return Price(4)


@flow
async def priced():
    return (await make_price()).doubled()


async def test_a_class_whose_methods_cannot_be_kept_works_with_a_warning(local):
    assert await local.run(priced) == 8
    assert local.steps()["make_price"].reason == (
        "warning: the class `Price` is made at run time, so after a restart it lacks `doubled`; "
        "define it at the top level of a module"
    )


@task
async def type_of(value):
    return type(value) is set


@flow
async def set_algebra():
    names = await echo({"di", "bo", "ada", "cy"})
    others = {"ed", "ada", "flo"} - names
    names.add("al")
    return [list(names), list(others), names.pop(), f"{others}", await type_of(names), type(await echo({8, 0})) is set]


async def test_sets_are_ordered_only_in_the_flow(local, eviction):
    expected = [["ada", "bo", "cy", "di", "al"], ["ed", "flo"], "ada", "{'ed', 'flo'}", True, True]
    assert await local.run(set_algebra) == expected


@flow
async def converted_sets(tags: set[str]):
    return [list(tags), list((await signal("go", returns=dict[str, frozenset[str]]))["more"])]


async def test_sets_that_are_converted_from_json_are_ordered(local):
    letters = list("abcdefghijkl")
    await local.start(converted_sets, tags=letters[::-1])
    await local.runs.signal("r", "go", {"more": letters[::-1]})
    assert await local.result() == [letters, letters]


ORDER = """
    from dataclasses import dataclass, field
    from enum import Enum, auto
    from typing import NamedTuple
    import uuid

    class Status(Enum):
        PAID = auto()
        REFUNDED = auto()

    class Total(NamedTuple):
        net: int
        tax: int

    @dataclass
    class Order:
        status: Status
        total: Total

    @task
    async def load():
        return Order(list(Status)[-1], Total(net=10, tax=2))
"""
REPORT = """
    order = await load()
    await signal("go")
    return [order.status.name, order.total.net, getattr(order, "notes", "missing")]
"""


async def test_an_upgrade_keeps_members_and_fields_by_name(local, project):
    await project.start(local, REPORT, rest=ORDER)
    await local.reach("go")
    changed = ORDER.replace("PAID = auto()", "NEW = auto(); PAID = auto()")
    changed = changed.replace("net: int\n        tax: int", "tax: int; net: int")
    changed = changed.replace("total: Total", "total: Total; notes: list = field(default_factory=list)")
    await project.upgrade(local, REPORT, changed)
    await local.runs.signal("r", "go")
    assert await local.result() == ["REFUNDED", 10, []]


async def test_an_upgrade_that_would_change_a_value_is_refused(local, project):
    await project.start(local, REPORT, rest=ORDER)
    await local.reach("go")
    for old, new, message in [
        ("REFUNDED", "LOST", "Status no longer has the member `REFUNDED`"),
        ("tax: int", "fee: int", "Total no longer has the field `tax`"),
        ("total: Total", "total: Total; notes: list", "Order requires the field `notes`"),
        ("total: Total", "total: Total; id: str = field(default_factory=uuid.uuid4)", "Order has a new field `id`"),
    ]:
        with pytest.raises(RunConflict, match=message):
            await project.upgrade(local, REPORT, ORDER.replace(old, new))
    await local.runs.signal("r", "go")
    assert await local.result() == ["REFUNDED", 10, "missing"]


@pytest.mark.release
async def test_an_upgrade_that_would_change_the_meaning_of_a_param_is_refused(local, project):
    body = 'await signal("go"); return status.name, total.net'
    params = "status: Status, total: Total"
    await project.start(local, body, rest=ORDER, params=params, values={"status": 2, "total": [10, 2]})
    await local.reach("go")
    swapped = ORDER.replace("PAID", "OTHER").replace("REFUNDED", "PAID").replace("OTHER", "REFUNDED")
    reordered = ORDER.replace("net: int\n        tax: int", "tax: int; net: int")
    for changed, message in [(swapped, r"`Status\(2\)` was `REFUNDED`"), (reordered, r"`Total\[\d\]` was")]:
        with pytest.raises(RunConflict, match=message):
            await project.upgrade(local, body, changed, params)
    await project.upgrade(local, body, ORDER.replace("REFUNDED = auto()", "REFUNDED = auto(); LOST = auto()"), params)
    await local.runs.signal("r", "go")
    assert await local.result() == ("REFUNDED", 10)


# Exceptions


class Abort(BaseException):
    pass


class Empty(Exception):
    def __len__(self):
        return 0


def nested_groups(levels):
    error = ValueError("leaf")
    for _ in range(levels):
        error = ExceptionGroup("level", [error, KeyError()])
    return error


def holding_a_lock():
    error = ValueError("message", threading.Lock())
    error.connection = sqlite3.connect(":memory:")
    error.connection.close()
    return error


ERRORS = {
    "wide": lambda: ExceptionGroup("uploads", [*map(ConnectionError, range(3000)), PermissionError("revoked")]),
    "deep": lambda: nested_groups(150),
    "abort": lambda: Abort("stop"),
    "mixed": lambda: BaseExceptionGroup("both", [Abort(), ValueError()]),
    "empty": Empty,
    "large": lambda: ValueError("x" * (3 << 20)),
    "random": lambda: ValueError("message", os.urandom(2 << 20)),
    "lock": holding_a_lock,
    "exit": lambda: SystemExit(3),
    "stop": StopIteration,
}


@task
def fail(kind):
    raise ERRORS[kind]()


@flow
async def fail_in_a_sub_flow(kind: str):
    await fail(kind)


async def raised_by(step):
    try:
        await step
    except asyncio.CancelledError:
        raise
    except BaseException as error:
        return error
    raise AssertionError("it has succeeded")


@flow
async def catch_each(in_sub_flow: bool):
    call = fail_in_a_sub_flow if in_sub_flow else fail
    errors = {kind: await raised_by(call(kind)) for kind in ERRORS}
    assert [len(errors["wide"].exceptions), repr(errors["wide"].exceptions[-1])] == [3001, "PermissionError('revoked')"]
    assert errors["deep"].subgroup(ValueError) is not None
    assert errors["large"].args == ("x" * (3 << 20),)
    assert errors["random"].args[0] == "message"
    assert isinstance(errors["lock"].connection, sqlite3.Connection)
    assert not isinstance(errors["lock"].connection, str)
    assert str(errors["lock"]).startswith("('message', <unlocked _thread.lock")
    with pytest.raises(GraftError, match="an argument of ValueError is a bytes, which cannot be recorded"):
        errors["random"].args[1].decode()
    return {
        kind: error.type if isinstance(error, StepFailed) else type(error).__name__ for kind, error in errors.items()
    }


@pytest.mark.release
@pytest.mark.parametrize("in_sub_flow", [False, True])
async def test_an_exception_keeps_its_class_whatever_its_size_and_base(local, in_sub_flow):
    assert await local.run(catch_each, in_sub_flow=in_sub_flow) == {
        "wide": "ExceptionGroup",
        "deep": "ExceptionGroup",
        "abort": "Abort",
        "mixed": "BaseExceptionGroup",
        "empty": "Empty",
        "large": "ValueError",
        "random": "ValueError",
        "lock": "ValueError",
        "exit": "python.SystemExit",
        "stop": "python.StopIteration",
    }


@flow
async def aborted():
    await echo(1).undo(note_undo)
    try:
        await fail.map(["abort"])
    except Exception:
        return "carried on"
    except Abort:
        probe.calls.append("caught")
        raise


@task
async def note_undo(value):
    probe.calls.append("undone")


async def test_a_base_exception_passes_a_map_fails_the_run_and_is_undone(local):
    error = await local.fail(aborted)
    assert (error.type, probe.calls) == ("python.Abort", ["caught", "undone"])


@task
def register():
    with sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool).begin() as database:
        database.execute(sqlalchemy.text("create table users (name primary key)"))
        database.execute(sqlalchemy.text("insert into users values ('ann'), ('ann')"))


@flow
async def sign_up():
    error = await raised_by(register())
    return [type(error.orig) is sqlite3.IntegrityError, error.orig is error.__cause__, error.orig.sqlite_errorname]


async def test_an_exception_in_a_field_is_kept(local):
    assert await local.run(sign_up) == [True, True, "SQLITE_CONSTRAINT_PRIMARYKEY"]


@task(event_loop="asyncio")
async def time_out():
    async with asyncio.timeout(0):
        await asyncio.Event().wait()


@flow
async def cancelled_while_handling():
    with graft.CancelScope() as scope:
        try:
            await time_out()
        except TimeoutError as error:
            cause = type(error.__cause__).__name__
            scope.cancel()
            await echo(1)
    return [cause, scope.cancelled_caught]


async def test_a_cancellation_inside_a_task_does_not_make_the_handler_cleanup(local):
    assert await local.run(cancelled_while_handling) == ["CancelledError", True]  # as `asyncio.timeout` sets it


# Other processes

PROGRAM = """
import functools, itertools
from collections import namedtuple
from typing import Generic, TypeVar
import botocore.session, pydantic
import graft
from graft import flow, signal, task

T = TypeVar("T")
numbers = itertools.count(1)
s3 = botocore.session.Session().create_client("s3", "us-east-1", aws_access_key_id="a", aws_secret_access_key="b")

class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]

@task
def load():
    return {"ada", "bo", "cy", "di", "ed", "flo"}, namedtuple("Row", "id name")(1, "ada"), Page[int](items=[1])

@task
def next_seat():
    return next(numbers)

@task
def fetch_local():
    class NoSuchKey(LookupError):
        pass
    raise NoSuchKey

@task
def fetch_object():
    raise s3.exceptions.NoSuchKey({"Error": {"Code": "NoSuchKey"}}, "GetObject")

@flow
async def main():
    guests, row, page = await load()
    seen = {"seats": {guest: await next_seat() for guest in guests}, "row": row.name, "page": type(page).__name__}
    try:
        await fetch_local()
    except LookupError as error:
        seen["local"] = type(error).__name__
    try:
        await fetch_object()
    except s3.exceptions.NoSuchKey:  # botocore makes its classes on first use
        seen["botocore"] = "missing"
    except Exception:
        seen["botocore"] = "broken"
    await signal("go")
    return seen
"""


@pytest.mark.release
def test_a_replay_in_another_process_sees_the_same(tmp_path):
    def graft_with_seed(seed, *arguments):
        command = [sys.executable, "-m", "graft", *arguments]
        environment = os.environ | {"PYTHONHASHSEED": seed}
        return subprocess.run(forked(command), cwd=tmp_path, env=environment, capture_output=True, text=True)

    (tmp_path / "program.py").write_text(PROGRAM)
    started = graft_with_seed("1", "run", "program.py", "--id", "r")
    assert (started.returncode, "warning" in started.stderr) == (3, False), started.stderr
    finished = graft_with_seed("2", "signal", "r", "go")
    assert json.loads(finished.stdout or "{}").get("result") == {
        "seats": {"ada": 1, "bo": 2, "cy": 3, "di": 4, "ed": 5, "flo": 6},
        "row": "ada",
        "page": "Page[int]",
        "local": "NoSuchKey",
        "botocore": "missing",
    }, finished.stderr
