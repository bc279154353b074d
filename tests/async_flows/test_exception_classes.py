"""An exception class in `retry` or `catch` matches its subclasses, as in `except`, and also its namesakes."""

import json
import smtplib
import sqlite3

import msgspec
import pytest
import requests

import graft
from graft import Retry, flow, scope, task
from graft.engine.commands import RULES
from graft.errors import RunConflict
from graft.plan import ErrorRecord
from graft.plan.error_types import matches_class
from graft.testing import play
from graft_dsl.python import documents
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401

# ruff: noqa: F811

shop = graft.App("exception-classes")
UNRELATED = type("Quota", (type("Error", (Exception,), {}),), {})()


def grouped(*errors):
    return ExceptionGroup("requests", errors)


# The error, the policy, and the number of attempts.
CASES = {
    "on": (smtplib.SMTPServerDisconnected(), {"on": [OSError]}, 3),
    "never": (json.JSONDecodeError("", "", 0), {"never": [ValueError]}, 1),
    "namesake": (requests.ConnectionError(), {"on": [ConnectionError]}, 3),
    "unrelated": (UNRELATED, {"on": [sqlite3.Error]}, 1),
    "name": (smtplib.SMTPServerDisconnected(), {"on": ["python.OSError"]}, 1),
    "reference": (smtplib.SMTPServerDisconnected(), {"on": ["python.smtplib:SMTPException"]}, 3),
    "on all leaves": (grouped(ConnectionError(), grouped(TimeoutError(), KeyError())), {"on": [OSError, KeyError]}, 3),
    "on leaves by name": (grouped(KeyError(), KeyError()), {"on": ["python.KeyError"]}, 3),
    "on most leaves": (grouped(*(OSError() for _ in range(30)), KeyError()), {"on": [OSError]}, 1),
    "on the group": (grouped(OSError(), KeyError()), {"on": [ExceptionGroup]}, 3),
    "never a leaf": (grouped(OSError(), grouped(OSError(), KeyError())), {"never": [LookupError]}, 1),
    "never the group": (grouped(OSError(), OSError()), {"on": [OSError], "never": [ExceptionGroup]}, 1),
}
ATTEMPTS = [attempts for *_, attempts in CASES.values()]


@task
def send(case: str) -> None:
    probe.calls.append(case)
    raise CASES[case][0]


def call(case):
    return send(case, retry=Retry(3, initial="1ms", **CASES[case][1]))


async def call_all():
    for case in CASES:
        with pytest.raises(Exception):  # noqa: B017, PT011
            await call(case)


@flow
async def retries():
    await call_all()


@shop.flow
async def retries_in_app():
    await call_all()


@flow
def retries_in_dag():
    for case in CASES:
        call(case).on_failure()


def attempts():
    return list(map(probe.calls.count, CASES))


@pytest.mark.parametrize("function", [retries, retries_in_dag], ids=["async", "dag"])
async def test_a_retry_matches_subclasses(local, function):
    assert (await local.end(await local.start(function))).status == "succeeded"
    assert attempts() == ATTEMPTS


async def test_a_cluster_with_older_members_matches_only_the_group(local, monkeypatch):
    monkeypatch.setattr("graft.engine.driver.attempts.rules_for", lambda version: RULES + 1)
    await local.fail(sends_group)
    assert probe.calls == ["on all leaves"]


@flow
async def sends_group():
    await call("on all leaves")


def test_a_retry_matches_subclasses_in_an_app():
    probe.reset()
    with shop.testing():
        graft.run(retries_in_app)
    assert attempts() == ATTEMPTS


@flow
async def sends():
    await call("on")


@flow
def sends_in_dag():
    call("on")


@pytest.mark.parametrize("function", [sends, sends_in_dag], ids=["async", "dag"])
def test_an_injected_error_matches_its_base_classes(function):
    assert play(function, mock={send: {"errors": [smtplib.SMTPServerDisconnected]}}).status == "succeeded"


@task
def handle(error) -> list[str]:
    return sorted(error)


@flow
def catches():
    with scope("group") as group:
        send.map(["on", "namesake"])
        with graft.finally_():
            graft.sleep("30s", name="linger")
    for step in (send("on"), group, sends()):
        step.catch(ValueError, to=graft.fail("the wrong handler")).catch(OSError, to=handle)


async def test_a_catch_matches_subclasses_through_scopes_and_a_crash(local):
    await local.start(catches)
    await local.reach("group/linger")
    await local.crash()
    view = await local.end()
    assert view.status == "succeeded", view.error


@flow
def released(user=None):
    call("never")


async def test_a_run_with_the_plan_of_an_earlier_release_can_be_started_again(local, monkeypatch):
    with_subclasses = documents.with_subclasses
    with monkeypatch.context() as patch:
        patch.setattr(documents, "with_subclasses", lambda *arguments: with_subclasses(*arguments)[:-1])
        patch.setattr(documents, "_type_value", lambda type_: "none")
        await local.fail(released)
    assert probe.calls == ["never"] * 3
    assert await local.start(released) == "r"
    with pytest.raises(RunConflict):
        await local.start(released, user=7)


def test_a_class_of_a_script_matches_in_a_worker_that_has_imported_the_script():
    assert matches_class("python.__main__:Declined", "python.shop:Declined")
    assert not matches_class("python.bank:Declined", "python.shop:Declined")


def test_an_error_without_classes_keeps_its_encoding():
    released = {"attempt": 0, "cause": [], "detail": "", "node": "", "title": "", "type": "exit.1"}
    assert msgspec.msgpack.encode(ErrorRecord("exit.1", "")) == msgspec.msgpack.encode(released)
