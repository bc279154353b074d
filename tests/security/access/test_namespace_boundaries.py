"""Every gRPC method and HTTP route, called on a real member by the operator of a different namespace.

The requests are generated from the method and route tables, so a new operation is covered without a change here.
"""

import re
from hashlib import sha256

import attrs
import httpx2
import pytest

from graft.api.deployments import Deploy
from graft.api.operations import OPERATIONS
from graft.errors import Denied, GraftError, Unreachable
from graft.namespaces import qualify
from graft.plan import encode
from graft.transport.channel import open_channel
from graft.transport.methods import METHODS
from graft.transport.proto import graft_pb2 as pb
from graft.web.live import EVENT_STREAM, Coalescer, Watchers
from graft.web.routing import PUBLIC, all_routes
from graft_dsl import compile_text
from tests.support.teams import open_teams
from tests.support.waiting import until

MARKER = "confidential"
FLOW = f"""
graft = 1
name = "f"
doc = "{MARKER}"
params.broken.default = false
schedules = [{{ name = "yearly", cron = "0 3 29 2 *" }}]
[nodes.make]
run = "echo {MARKER} | tee {MARKER}.txt"
output = "file"
output_path = "{MARKER}.txt"
cache = "1d"
[nodes.{MARKER}]
fail = "{MARKER}"
when = "${{ params.broken }}"
needs = ["make"]
[nodes.ask]
wait = "approval"
ask = "{MARKER}"
needs = ["make"]
when = "${{ not params.broken }}"
"""
FILE = sha256(f"{MARKER}\n".encode()).hexdigest()
OWN_PLAN = encode(compile_text("graft = 1\nname = 'f'\nnodes.a.value = 1").plan)
INBOX = "Workflows/Inbox"
CREATING = ("Start", "StartMany", "DeployFlow", "SetSchedules")  # last, since they reuse the owner's names
DISCOVERY = ("Cluster/Status", "Cluster/Members")


async def populate(owner, directory):
    directory.mkdir()
    (directory / "f.toml").write_text(FLOW)
    flow = compile_text(FLOW, filename="f.toml", base=directory)
    base = (await owner.send_bundle(flow.plan, directory)).base
    await owner.deploy(Deploy(flow.plan, base, f"{base}/f.toml", tuple(flow.schedules)))
    await owner.wait(await owner.start_flow("f", {"broken": True}, run_id="failed"))
    await owner.wait(
        await owner.start(compile_text(f"graft = 1\nname = '{MARKER}'\nnodes.a.value = 1").plan, base=base)
    )
    await owner.start_flow("f", run_id="live")
    await owner.wait(await owner.start_flow("f", {"broken": True}, alias="cart"))
    await until(owner.inbox)
    return await owner.create_token(MARKER, ["viewer"])


async def snapshot(owner, token):
    runs = [run.run_id for run in await owner.list()]
    events = [list(await owner.events(run_id)) for run_id in runs]
    tables = [await owner.deployments(), await owner.schedules(), await owner.cached()]
    assert all(tables)
    return runs, events, tables, token in await owner.tokens(), [chunk async for chunk in owner.file(FILE)]


def arguments(prefix, token):
    """Yield values by field name, which refer to the owner's objects."""
    for run_id, path in (("failed", "make"), ("live", "ask")):
        yield {
            "run_id": prefix + run_id,
            "run_ids": [prefix + run_id],
            "alias": f"{prefix}cart",
            "path": path,
            "sha256": FILE,
            "name": f"{prefix}f",
            "node": prefix and f"{prefix}f",
            "prefix": prefix,
            "version": 1,
            "schedule": f"{prefix}f:yearly",
            "app": f"{prefix}shop",
            "queue": "default",
            "ended_before": 1,
            "ids": [token.id],
            "id": token.id,
            "roles": ["viewer"],
            "lifetime_seconds": 60,
            "plan": OWN_PLAN,
            "base": "/",
            "limit": 10,
            "max_files": 10,
            "answer": "did",
        }


def requests_for(method, values):
    def pick(names):
        return {name: values[name] for name in names if name in values}

    fields = method.request.DESCRIPTOR.fields_by_name
    if method.service == "Cluster":
        return [method.request()]
    if method.name == "Act":
        values = values | {"release": "v1"}
        return [
            pb.ActRequest(act=operation, **pick(attrs.fields_dict(record))) for operation, record in OPERATIONS.items()
        ]
    if method.name in ("ChooseRelease", "RampRelease"):
        return [method.request(name=values["app"], version="v1")]
    if method.name == "Attach":  # it would stay attached; `tests/apps/test_attach.py` covers its namespace
        return [method.request()]
    if method.name == "WaitMany":
        return [method.request(run_ids=[values["run_id"]], log_run_ids=[values["run_id"]])]
    if method.name == "RemoveSchedules":
        return [method.request(schedules=[values["schedule"]])]
    if method.name in CREATING:
        return [method.request(**pick(set(fields) - {"schedule"}), retention={"keep": 1})]
    nested = {name: pick(field.message_type.fields_by_name) for name, field in fields.items() if field.message_type}
    queries = [method.request(**{name: query}) for name, query in nested.items() if query]
    return queries or [method.request(**pick(fields)), *([method.request()] if method.name == "List" else [])]


async def call(channel, method, request):
    """Return the text of the replies, or the error."""

    async def stream():
        yield request

    try:
        async with channel.stream(
            method.service, method.name, stream() if method.client_streaming else request
        ) as call:
            return "".join([str(reply) async for reply in call])
    except Unreachable:
        raise
    except GraftError as error:
        return error


async def call_methods(teams, certificate, namespace, values, selects):
    """Return a (method, outcome) pair for each request."""
    methods = {name: method for name, method in METHODS.items() if method.service != "Raft" and selects(method)}
    async with open_channel(teams.address, security=teams.security(certificate), namespace=namespace) as channel:
        requests = [(name, request) for name, method in methods.items() for request in requests_for(method, values)]
        if INBOX in methods:
            # Its `run_id` is only a filter, so the whole inbox is read too.
            requests += [(INBOX, request) for request in requests_for(methods[INBOX], values | {"run_id": ""})]
        return [(name, await call(channel, methods[name], request)) for name, request in requests]


async def fetch(http, method, url, **options):
    """Return the response, without the body if it is an event stream, which may never end."""
    async with http.stream(method, url, **options) as response:
        is_stream = response.headers.get("content-type", "").startswith(EVENT_STREAM)
        return httpx2.Response(response.status_code, content=b"" if is_stream else await response.aread())


async def call_routes(http, namespace, values, methods=("GET", "POST", "PUT", "DELETE")):
    responses = {}
    for route in all_routes():
        if route.rule != PUBLIC and route.method in methods:
            given = values | {"q": "conf", "start": "2020-01-01", "keys": "new", "release": "v1", "percent": 1}
            given |= {"name": values["schedule"]} if route.path.startswith("/schedules") else {}
            query = {p.name: given[p.name] for p in route.parameters if p.is_required and p.location == "query"}
            query |= {"q": given["q"]} if route.name == "find_log_lines" else {}
            fields = attrs.fields(route.hints["body"]) if "body" in route.hints else ()
            body = {field.name: given[field.name] for field in fields if field.default is attrs.NOTHING}
            responses[route] = await fetch(
                http,
                route.method,
                route.path.format(**given),
                params=query | {"namespace": namespace},
                json=body or None,
            )
    return responses


async def check_denied(teams, http, outsider, home, values):
    outcomes = await call_methods(teams, outsider, home, values, lambda method: True)
    assert {name for name, outcome in outcomes if not isinstance(outcome, Denied)} == set(DISCOVERY)
    assert {response.status_code for response in (await call_routes(http, home, values)).values()} == {403}


async def check_grpc(teams, other, values):
    outsider = f"{other}-operator"
    outcomes = await call_methods(teams, outsider, other, values, lambda method: method.name not in CREATING)
    assert [name for name, outcome in outcomes if re.search(f"{MARKER}|f:yearly\"|server's log", str(outcome))] == []
    for name, outcome in outcomes:
        if "author" not in METHODS[name].callers and "Token" not in name:
            assert isinstance(outcome, Denied), name
        elif name not in ("Workflows/Progress", INBOX) and "run_id" in METHODS[name].request.DESCRIPTOR.fields_by_name:
            assert isinstance(outcome, GraftError), name


async def check_http(http, other, values):
    for route, response in (await call_routes(http, other, values)).items():
        assert response.status_code < 500, route.name
        assert MARKER not in response.text, route.name
        assert not response.is_success or "{run_id}" not in route.path, route.name
        assert not response.is_success or not response.json().get("items"), route.name


async def check_owner_access(teams, home, issued):
    """Check that the same requests do reach the data when they come from its own namespace."""
    values = next(arguments("", issued.token))
    outcomes = await call_methods(teams, f"{home}-operator", home, values, lambda method: not method.mutates)
    revealing = {name.partition("/")[2] for name, outcome in outcomes if MARKER in str(outcome)}
    assert revealing >= {"Get", "List", "Inbox", "Watch", "Logs", "SliceLogs", "File", "Deployment", "Tokens"}
    async with teams.http(issued.secret) as http:
        responses = await call_routes(http, home, values, ["GET"])
        assert (await http.get("/runs/live", params={"namespace": home})).json()["started_by"] == f"{home}-operator"
    failed = {route.name: response.text for route, response in responses.items() if not response.is_success}
    if home != "default":
        assert "forbidden" in failed.pop("get_regions")  # needs a cluster-wide role
    for name in ("preview_table", "download_table"):
        assert "there is no table" in failed.pop(name)
    assert "forbidden" in failed.pop("get_reply")  # needs the author role
    # These do not apply to the arguments.
    assert failed.keys() <= {"get_approval_form", "list_items", "list_calls", "get_flow_changes", "get_file_diff"}, (
        failed
    )


@pytest.fixture(autouse=True)
def shared_reads(monkeypatch):
    """Share all reads that have equal keys, as if they were simultaneous."""
    results = {}

    async def share(_, key, *arguments):
        if key not in results:
            results[key] = await arguments[-1]()
        return results[key]

    monkeypatch.setattr(Watchers, "share", share)
    monkeypatch.setattr(Coalescer, "read", share)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("home", "others"), [("red", ["blue", "default"]), pytest.param("default", ["blue"], marks=pytest.mark.release)]
)
async def test_nothing_is_read_or_changed_across_namespaces(tmp_path, home, others):
    async with open_teams(tmp_path) as teams, teams.client(f"{home}-operator", home) as owner:
        issued = await populate(owner, tmp_path / "flow")
        await check_owner_access(teams, home, issued)
        before = await snapshot(owner, issued.token)
        cases = [values for prefix in sorted({"", qualify(home, "")}) for values in arguments(prefix, issued.token)]
        for other in others:
            async with teams.client(f"{other}-operator", other) as outsider:
                secret = (await outsider.create_token("outsider", ["operator"])).secret
            async with teams.http(secret) as http:
                await check_denied(teams, http, f"{other}-operator", home, cases[0])
                for values in cases:
                    await check_grpc(teams, other, values)
                    await check_http(http, other, values)
            for values in cases:
                outcomes = await call_methods(teams, f"{other}-operator", other, values, lambda m: m.name in CREATING)
                assert MARKER not in str(outcomes)
        assert await snapshot(owner, issued.token) == before
