"""Authorization, validation and results of approvals and signals."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from graft.api.starts import Message, Start
from graft.errors import Denied, GraftError, InvalidParams, RunConflict, UnknownRun, UsageError
from graft.member.embedded.engine import Embedded, open_embedded
from graft.service.grpc_adapter import workflow_handlers
from graft.service.local import LocalService
from graft.transport.calls import Caller, anonymous_caller
from graft.transport.proto import graft_pb2 as pb
from graft_dsl import compile_text
from tests.support.waiting import until

FLOW = """
graft = 1
name = "f"
[nodes.review]
wait = "approval"
ask = \"\"\"Ship it?
It is large.\"\"\"
by = ["role:operator", "name:ann"]
fields = { percent = { type = "int", min = 1, max = 100 }, note = { type = "string", default = "-" } }
[nodes.each]
for_each = ["a", "b"]
wait = "approval"
ask = "${ item }?"
[nodes.paid]
wait = "signal"
returns = { cents = "int" }
[nodes.late]
needs = ["paid"]
wait = "approval"
[nodes.g]
needs = ["paid"]
[nodes.g.nodes.inner]
wait = "approval"
[outputs]
review = "${ review.out }"
cents = "${ paid.out.cents }"
each = "${ [x.by for x in each.out] }"
"""


def caller(name: str, *roles: str) -> Caller:
    return Caller(name, frozenset(roles), "here")


ANN, OPERATOR, AUTHOR = caller("ann", "author"), caller("olga", "operator"), caller("bob", "author")


class Service:
    """The handlers of a process, and a run that waits."""

    def __init__(self, engine: Embedded, handlers: Any) -> None:
        self.engine, self._handlers = engine, handlers

    async def act(self, act: str, who: Caller = OPERATOR, **fields: Any) -> None:
        if "data" in fields:
            fields["data"] = json.dumps(fields["data"]).encode()
        await self._handlers["Act"](pb.ActRequest(act=act, run_id="r", **fields), who)

    def status(self, path: str) -> str:
        return self.engine.run_view("r", path).steps[0].status


@asynccontextmanager
async def waiting(base: Path, flow: str = FLOW) -> AsyncIterator[Service]:
    async with open_embedded(base / ".graft", ephemeral=True) as engine:
        plan = compile_text(flow, filename="flow.toml", base=Path()).plan
        await engine.start_run(Start(plan, {}, base=base, run_id="r"))
        await until(lambda: engine.summary("r").waiting is not None)
        yield Service(engine, workflow_handlers(LocalService(engine)))


async def test_the_answers_are_the_results(tmp_path: Path) -> None:
    async with waiting(tmp_path) as service:
        await service.act("approve", ANN, path="review", data={"percent": 20}, reason="fine")
        await service.act("signal", AUTHOR, name="paid", data={"cents": 7})
        for path in ("each[0]", "each[1]", "late", "g/inner"):
            await until(lambda path=path: any(item.path == path for item in service.engine.inbox()))
            await service.act("approve", AUTHOR, path=path)
        view = await service.engine.wait("r")
        assert view.status == "succeeded"
        review = view.outputs["review"]
        assert review.pop("at").endswith("+00:00")
        assert review == {"percent": 20, "note": "-", "approved": True, "by": "ann"}
        assert (view.outputs["cents"], view.outputs["each"]) == (7, ["bob", "bob"])
        assert service.engine.step_events("r", "review")[-1].reason == "approved by ann: fine"


async def test_only_listed_approvers_may_answer(tmp_path: Path) -> None:
    async with waiting(tmp_path) as service:
        for operation in ("approve", "reject"):
            with pytest.raises(Denied, match="bob may not answer review") as caught:
                await service.act(operation, AUTHOR, path="review")
            assert caught.value.hint == "allowed: role:operator, name:ann"
        with pytest.raises(Denied, match="an anonymous user"):
            await service.act("reject", caller("", "author"), path="review")
        await service.act("reject", anonymous_caller("here", "eve"), path="review")  # a local user has every role
        assert (await service.engine.wait("r")).status == "failed"


@pytest.mark.parametrize(
    ("data", "problems"),
    [
        ({}, ["`percent` is missing (int)"]),
        ({"percent": "many"}, ["`percent`: expected int"]),
        ({"percent": 101}, ["`percent`: it must be at most 100, got 101"]),
        ({"percent": 0, "notes": "x"}, ["unknown field `notes`", "`percent`: it must be at least 1, got 0"]),
        ([1], ["expected a table of form fields"]),
    ],
)
async def test_an_invalid_form_reports_its_fields(tmp_path: Path, data: Any, problems: list[str]) -> None:
    async with waiting(tmp_path) as service:
        with pytest.raises(InvalidParams, match="invalid response for review") as caught:
            await service.act("approve", path="review", data=data)
        assert all(problem in caught.value.message for problem in problems)
        assert "review" in [item.path for item in service.engine.inbox()]


BAD: dict[str, tuple[dict[str, Any], type[GraftError], str]] = {
    "a signal that nobody waits for": ({"act": "signal", "name": "piad"}, UsageError, "waits for the signal piad"),
    "data that does not fit": (
        {"act": "signal", "name": "paid", "data": {"cents": "7"}},
        UsageError,
        "`cents`: expected",
    ),
    "a map": ({"act": "approve", "path": "each"}, UsageError, r"choose one, such as each\[0\]"),
    "a step that asks for nothing": ({"act": "approve", "path": "paid"}, UsageError, "is not an approval step"),
    "a step that is not there": ({"act": "approve", "path": "reviw"}, UnknownRun, "no step reviw"),
    "a step of a group that has not started": ({"act": "approve", "path": "g/inner"}, UnknownRun, "has not started"),
    "too much": (
        {"act": "approve", "path": "review", "data": {"percent": 1, "note": "x" * 2**20}},
        UsageError,
        "limit",
    ),
}


@pytest.mark.parametrize("name", BAD)
async def test_invalid_answers_are_rejected(tmp_path: Path, name: str) -> None:
    fields, error, message = BAD[name]
    async with waiting(tmp_path) as service:
        with pytest.raises(error, match=message):
            await service.act(**fields)


async def test_an_early_approval_is_stored_and_a_second_is_rejected(tmp_path: Path) -> None:
    async with waiting(tmp_path) as service:
        await service.act("approve", path="late", id="1")
        await service.act("approve", path="late", id="1")
        with pytest.raises(RunConflict, match="answered before it asked"):
            await service.act("approve", path="late", id="2")
        await service.act("signal", name="paid", data={"cents": 1})
        await until(lambda: service.engine.output("r", "late") is not None if late_is_over(service) else False)
        with pytest.raises(RunConflict, match="is no longer waiting: its status is succeeded: approved by olga"):
            await service.act("reject", path="late")


def late_is_over(service: Service) -> bool:
    return next(step.status for step in service.engine.run_view("r").steps if step.node == "late") == "succeeded"


async def test_the_inbox_has_the_question_the_form_and_who_may_answer(tmp_path: Path) -> None:
    async with waiting(tmp_path) as service:
        items = {item.path: item for item in service.engine.inbox()}
        assert sorted(items) == ["each[0]", "each[1]", "review"]
        review = items["review"]
        assert (review.kind, review.ask) == ("approval", "Ship it?\nIt is large.")
        assert (review.fields, review.by) == ({"percent": "int", "note": "string"}, ("role:operator", "name:ann"))
        assert items["each[1]"].ask == "b?"


LATE = """
graft = 1
[nodes.a]
wait = "approval"
fields = { n = { type = "int" }, m = { type = "int", default = 2 } }
timeout = "1ms"
on_timeout = { value = { n = "${ run.name == 'flow' and 1 or 0 }" } }
[nodes.b]
wait = "signal"
timeout = "1ms"
on_timeout = { value = "nobody" }
[outputs]
a = "${ a.out }"
b = "${ b.out }"
"""


async def test_on_timeout_supplies_the_result(tmp_path: Path) -> None:
    async with open_embedded(tmp_path / ".graft", ephemeral=True) as engine:
        plan = compile_text(LATE, filename="flow.toml", base=Path()).plan
        await engine.start_run(Start(plan, {}, base=tmp_path, run_id="r"))
        await engine.wait_end("r")
        outputs = engine.run_view("r").outputs
        assert outputs["b"] == "nobody"
        assert outputs["a"] | {"at": ""} == {"n": 1, "m": 2, "approved": False, "by": "", "at": ""}


SIGNALS = """
graft = 1
name = "f"
[nodes.paid]
for_each = ["a", "b", "c"]
wait = "signal"
[outputs]
paid = "${ paid.out }"
"""


async def test_a_targeted_signal_skips_other_steps(tmp_path: Path) -> None:
    """Webhooks address one step. Signals sent by name are still delivered in order."""
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            plan = compile_text(SIGNALS, filename="f.toml", base=tmp_path).plan
            await graft.start_run(Start(plan, {}, base=tmp_path, run_id="r"))
            await until(lambda: graft.status("r") == "running" and graft.summary("r").waiting is not None)
            await graft.answer_signal("r", "paid[1]", 2, by="x")
            with pytest.raises(RunConflict, match=r"paid\[1\] is not waiting for a signal"):
                await graft.answer_signal("r", "paid[1]", 9, by="x")
            await graft.signal("r", "paid", 1)
            await graft.signal("r", "paid", 3)
            await graft.wait_end("r")
            assert graft.run_view("r").outputs == {"paid": [1, 2, 3]}


OPTIONAL_ID = """
[nodes.changed]
wait = "signal"
returns = { name = "string", id = "string?" }
[outputs]
name = "${ changed.out.name }"
"""


@pytest.mark.parametrize("way", ["by name", "by step", "with the start"])
async def test_a_key_that_resembles_an_omitted_field_only_gets_a_warning(tmp_path, way):
    data = {"_id": "65f0c0ffee", "name": "paid"}
    message = Message("changed", data, "m") if way == "with the start" else None
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            plan = compile_text(OPTIONAL_ID, filename="f.toml", base=tmp_path).plan
            await graft.start_run(Start(plan, {}, base=tmp_path, run_id="r", message=message))
            if way == "by name":
                await graft.signal("r", "changed", data)
            elif way == "by step":
                await until(lambda: graft.status("r") == "running" and graft.summary("r").waiting is not None)
                await graft.answer_signal("r", "changed", data, by="x")
            await graft.wait_end("r")
            view = graft.run_view("r")
            assert view.outputs == {"name": "paid"}
            assert "unknown field `_id`; did you mean `id`?" in view.steps[0].reason
