"""The gRPC table, the operation records and the run views stay in step with their counterparts."""

from __future__ import annotations

import ast
import inspect
import typing
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

import attrs
import pytest

from graft.api.json_records import run_record
from graft.api.membership import Membership
from graft.api.operations import OPERATIONS
from graft.api.protocol import Service
from graft.api.rpcs import RPCS, decode_reply
from graft.api.runs import RunSummary, RunView, StepView
from graft.api.wire import RECORDS
from graft.cli.render.run_details import run_lines
from graft.client import Client
from graft.member.embedded.socket_server import SingleMember
from graft.security.roles import CALLERS
from graft.service import local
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
    handled.add("Workflows/Attach")  # its handler is part of the dispatch pipeline
    handled.add("Workflows/IdentifyFiles")  # added by `with_environments`
    assert handled == {name for name, method in METHODS.items() if method.callers != CALLERS["MEMBERS"]}


PROTOCOLS = {"Workflows": Service, "Cluster": Membership}
CUSTOM_REQUESTS = {"get", "step", "deploy", "put_schedule"}
"""The methods in `RPCS` whose parameters are not the fields of their request. Both ends are written by hand."""
CUSTOM_REPLIES = {"log_slices", "create_token", "pause_schedule", "put_schedule"}


def parameters_of(method):
    return {name: parameter for name, parameter in inspect.signature(method).parameters.items() if name != "self"}


def rpc_method(name):
    return METHODS[f"{RPCS[name].service}/{RPCS[name].name}"]


@pytest.mark.parametrize("name", RPCS)
def test_a_row_names_a_unary_rpc_and_a_method_of_its_protocol(name):
    assert not rpc_method(name).client_streaming
    assert not rpc_method(name).server_streaming
    declared = parameters_of(getattr(PROTOCOLS[RPCS[name].service], name))
    assert RPCS[name].renamed.keys() <= declared.keys()
    assert [key for key in declared if key != "stale"] == [
        key for key in parameters_of(getattr(Client, name)) if key != "stale"
    ]


@pytest.mark.parametrize("name", sorted(RPCS.keys() - CUSTOM_REQUESTS))
def test_a_request_has_a_field_for_each_parameter_and_no_other(name):
    used = {"read" if key == "stale" else RPCS[name].field(key) for key in parameters_of(getattr(Client, name))}
    fields = set(rpc_method(name).request.DESCRIPTOR.fields_by_name)
    extra = {"summary": {"around", "brief", "references"}, "advance_failover": {"resume"}, "create_token": {"id"}}
    extra["artifacts"] = {"with_withheld"}  # It shares its request with `final_files`.
    assert used <= fields
    assert fields - used - {"read", "environment"} == extra.get(name, set())


@pytest.mark.parametrize("name", sorted(RPCS.keys() - CUSTOM_REPLIES))
def test_a_reply_decodes_to_the_declared_type(name):
    expected, reply = typing.get_type_hints(getattr(Client, name))["return"], rpc_method(name).reply()
    if expected in RECORDS:
        assert reply.DESCRIPTOR.name == expected.__name__
    elif typing.get_origin(expected) is Sequence:
        [item_type], items = typing.get_args(expected), getattr(reply, reply.DESCRIPTOR.fields[0].name)
        items.append("") if item_type is str else items.add()
        assert [type(item) for item in decode_reply(reply)] == [item_type]
    else:
        assert type(decode_reply(reply)) is expected


def test_exactly_the_client_methods_without_a_body_are_remote_and_have_a_row():
    [definition] = ast.parse(inspect.getsource(Client)).body
    methods = [node for node in definition.body if isinstance(node, ast.AsyncFunctionDef)]
    remote = {method.name for method in methods if "remote" in map(ast.unparse, method.decorator_list)}
    assert remote == {method.name for method in methods if ast.get_docstring(method) and len(method.body) == 1}
    assert remote <= RPCS.keys() - CUSTOM_REQUESTS


async def test_a_remote_method_reports_wrong_arguments_by_name():
    with pytest.raises(TypeError, match=r"Client.summary\(\) missing 1 required positional argument: 'run_id'"):
        await Client("127.0.0.1:1").summary()


@pytest.mark.parametrize("name", OPERATIONS)
def test_an_operation_matches_its_message_and_its_shorthand(name):
    fields = list(attrs.fields_dict(OPERATIONS[name]))
    assert set(fields) <= set(pb.ActRequest.DESCRIPTOR.fields_by_name)
    own_options = {"missing_ok", "on_stale", "digest", "since", "generation"} - set(
        fields
    )  # The client implements these.
    parameters = inspect.signature(getattr(Client, name)).parameters
    assert [parameter for parameter in parameters if parameter not in own_options] == ["self", *fields]


@pytest.mark.parametrize("record", [RunSummary, RunView, StepView], ids=lambda cls: cls.__name__)
def test_every_field_of_a_view_is_filled(record: type) -> None:
    filled: dict[str, set[str]] = defaultdict(set)
    calls = [
        node
        for module in (run_views, history, local)
        for node in ast.walk(ast.parse(Path(inspect.getfile(module)).read_text()))
    ]
    for call in calls:
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Name):
            is_view = call.func.id == "evolve" and isinstance(call.args[0], ast.Name) and call.args[0].id == "view"
            filled["RunView" if is_view else call.func.id] |= {keyword.arg for keyword in call.keywords if keyword.arg}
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
