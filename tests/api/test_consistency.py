"""The gRPC table, the operation records and the run views stay in step with their counterparts."""

from __future__ import annotations

import ast
import inspect
from collections import defaultdict
from pathlib import Path

import attrs
import pytest

from graft.api.json_records import run_record
from graft.api.operations import OPERATIONS
from graft.api.runs import RunSummary, RunView, StepView
from graft.cli.render.run_details import run_lines
from graft.client import Client
from graft.member.embedded.socket_server import SingleMember
from graft.security.roles import CALLERS
from graft.service.grpc_adapter import cluster_handlers, workflow_handlers
from graft.service.local import LocalService
from graft.service.queries import history, run_views
from graft.transport.methods import METHODS
from graft.transport.proto import graft_pb2 as pb
from tests.support.plans import START, plan_of, run_of
from tests.support.servers import open_engine


async def test_every_rpc_has_a_handler(tmp_path):
    async with open_engine(tmp_path) as engine:
        handled = {f"Workflows/{name}" for name in workflow_handlers(LocalService(engine))}
        handled |= {f"Cluster/{name}" for name in cluster_handlers(SingleMember(engine))}
    assert handled == {name for name, method in METHODS.items() if method.callers != CALLERS["MEMBERS"]}


@pytest.mark.parametrize("name", OPERATIONS)
def test_an_operation_matches_its_message_and_its_shorthand(name):
    fields = list(attrs.fields_dict(OPERATIONS[name]))
    assert set(fields) <= set(pb.ActRequest.DESCRIPTOR.fields_by_name)
    assert list(inspect.signature(getattr(Client, name)).parameters) == ["self", *fields]


@pytest.mark.parametrize("record", [RunSummary, RunView, StepView], ids=lambda each: each.__name__)
def test_every_field_of_a_view_is_filled(record: type) -> None:
    filled: dict[str, set[str]] = defaultdict(set)
    calls = [
        each
        for module in (run_views, history)
        for each in ast.walk(ast.parse(Path(inspect.getfile(module)).read_text()))
    ]
    for call in calls:
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Name):
            is_view = call.func.id == "evolve" and isinstance(call.args[0], ast.Name) and call.args[0].id == "view"
            filled["RunView" if is_view else call.func.id] |= {each.arg for each in call.keywords if each.arg}
    own = {field.name for field in attrs.fields(record) if not field.inherited and not field.metadata}
    forgotten = own - filled[record.__name__]
    assert not forgotten, f"{run_views.__file__} does not fill {record.__name__}.{', '.join(forgotten)}"


@attrs.frozen(kw_only=True)
class GrownView(RunView):
    retried_steps: int


def test_a_field_that_is_added_to_a_run_is_shown() -> None:
    run = GrownView(**attrs.asdict(run_of(plan_of()), recurse=False), retried_steps=7)
    lines = ["".join(text for text, _ in line) for line in run_lines(run, START, everything=False, unicode=True)]
    assert lines[1].endswith(", retried steps 7")
    assert run_record(run)["retried_steps"] == 7
