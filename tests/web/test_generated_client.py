"""A client from openapi-python-client calls every route of a real member, and parses each response.

The calls derive from the OpenAPI document. A required argument gets its value from `SAMPLES`, so a new route is
covered if those suit it. Otherwise its subtest fails until it has an entry in `ARGUMENTS`.
"""

import importlib
import json
import subprocess
import sys
from hashlib import sha256

import httpx
import pytest

from tests.support.waiting import until_sync
from tests.support.web_cluster import web_cluster
from tests.web.browser.samples import deploy

pytestmark = pytest.mark.release

FLOW = """
graft = 1
name = "f"
params.fail = { type = "bool", default = false }
params.size = { type = "int", values = [1, 2], default = 1 }
schedules = [{ cron = "0 0 1 1 *" }]
secrets.PUSH = { env = "PUSH_TOKEN" }
triggers = [{ name = "push", webhook = "token", secret = "PUSH" }]
nodes.write = { run = "echo hello | tee report.txt", artifacts = ["report.txt"] }
nodes.each = { needs = ["write"], for_each = [1, 2], value = "${ item }" }
nodes.check = { needs = ["each"], when = "params.fail", fail = "as requested" }
"""
WAITING = """
graft = 1
name = "waiting"
nodes.charge = { run = "kill -9 $$", effect = "once" }
nodes.ask = { wait = "approval", fields.note = { type = "string", values = ["a"], default = "a" } }
nodes.go.wait = "signal"
"""
ASYNC_FLOW = """
import graft

@graft.flow
async def talk():
    async for request in graft.requests("echo", str):
        await request.reply(request.data)
"""
FRAMES = """
import graft

@graft.task
def table():
    import pandas

    return pandas.DataFrame({"cents": [1, 2]})

@graft.flow
def frames():
    return {"table": table()}
"""
WEBHOOK_TOKEN = "t" * 32
FAILED, LIVE = object(), object()  # these stand for a new run in that state

SAMPLES = {
    "run_id": "done",
    "name": "f",
    "path": "write",
    "sha256": sha256(b"hello\n").hexdigest(),
    "start": "2024-01-01",
    "end": "2024-01-02",
    "q": "hello",
    "trigger": "push",
    "app": "shop",
    "queue": "mail",
    "release": "r1",
}
ARGUMENTS = {
    "find_log_lines": {"q": "hello"},
    "approve_step": {"run_id": LIVE, "body": {"path": "ask"}},
    "backfill_schedule": {"body": {"start": "2024-01-01", "end": "2024-01-02"}},
    "cancel_run": {"run_id": LIVE},
    "cancel_runs": {"body": {"run_ids": ["done"]}},
    "check_run_upgrade": {"run_id": "asked"},
    "choose_keys": {"body": {"keys": "old"}},
    "choose_keys_of_runs": {"body": {"run_ids": ["done"], "keys": "old"}},
    "dismiss_run": {"run_id": FAILED},
    "dismiss_runs": {"body": {"run_ids": ["failed"]}},
    "get_reply": {"run_id": "asked", "id": "first"},
    "list_calls": {"run_id": "asked"},
    "upgrade_run": {"run_id": "upgraded", "body": {"version": 2}},
    "deliver_webhook": {"idempotency_key": "delivery-1"},
    "download_table": {"run_id": "frames", "path": "table"},
    "get_approval_form": {"run_id": LIVE, "path": "ask"},
    "get_bulk_retry_preview": {"run_id": ["failed", "done"], "version": 0},
    "get_file_diff": {"path": "flow.toml"},
    "get_retry_preview": {"run_id": "failed", "version": 0},
    "list_items": {"path": "each"},
    "pause_run": {"run_id": "paused"},
    "preview_table": {"run_id": "frames", "path": "table"},
    "put_schedule": {"name": "f:acme", "body": {"cron": "0 6 1 1 *"}},
    "ramp_release": {"body": {"percent": 10}},
    "reject_step": {"run_id": LIVE, "body": {"path": "ask"}},
    "remove_flow": {"name": "talk"},
    "delete_run": {"run_id": FAILED},
    "resolve_step": {"run_id": LIVE, "body": {"path": "charge", "answer": "did"}},
    "resume_run": {"run_id": "resumable"},
    "retry_matching": {"body": {"ended_before": 1}},
    "retry_run": {"run_id": FAILED},
    "retry_runs": {"body": {"run_ids": ["failed"], "version": 0}},
    "send_request": {"run_id": "talk", "body": {"name": "echo", "data": "hi", "start": {"flow": "talk"}}},
    "signal_run": {"run_id": LIVE, "body": {"name": "go"}},
    "unpause_run": {"run_id": "paused"},
}
# These need `graft ui`, an identity provider, an app or a restored cluster, so this member responds with a problem.
UNAVAILABLE = {"choose_keys", "sign_in_owner", "start_oidc_login", "finish_oidc_login", "pause_queue", "resume_queue"}
UNAVAILABLE |= {"choose_release", "ramp_release"}


class FirstEvent(httpx.HTTPTransport):
    """A transport that ends an event stream after its first event. A generated client reads whole responses."""

    def handle_request(self, request):
        response = super().handle_request(request)
        if not response.headers.get("content-type", "").startswith("text/event-stream"):
            return response
        content = b""
        for chunk in response.iter_raw():
            if b"\ndata: " in (content := content + chunk):
                break
        response.close()
        return httpx.Response(response.status_code, headers={"content-type": "text/event-stream"}, content=content)


@pytest.fixture
def member(tmp_path, monkeypatch):
    monkeypatch.setenv("PUSH_TOKEN", WEBHOOK_TOKEN)
    (flows := tmp_path / "flows").mkdir()
    with web_cluster(tmp_path, "a") as cluster:
        files = {"flow.toml": FLOW, "waiting.toml": WAITING, "talk.py": ASYNC_FLOW, "frames.py": FRAMES}
        for file, text in files.items():
            (flows / file).write_text(text)
            deploy(flows / file, "--server", cluster.servers)
        deploy(flows / "flow.toml", "--server", cluster.servers)  # its directory has changed
        yield cluster


@pytest.fixture
def http(member):
    headers = {"Authorization": f"Bearer {member.token}"}
    with httpx.Client(
        base_url=member.urls["a"], headers=headers, transport=FirstEvent(), timeout=60, trust_env=False
    ) as client:
        yield client


def start(http, flow, status, run_id=None, **params):
    response = http.post(f"/api/v1/flows/{flow}/runs", json={"run_id": run_id, "params": params})
    run_id = response.raise_for_status().json()["run_id"]
    until_sync(lambda: http.get(f"/api/v1/runs/{run_id}").json()["status"] == status)
    return run_id


def generate_client(document, directory):
    (directory / "openapi.json").write_text(json.dumps(document))
    (directory / "config.yml").write_text("post_hooks: []")  # they only format the code
    command = [sys.executable, "-m", "openapi_python_client", "generate", "--path=openapi.json", "--meta=none"]
    command += ["--config=config.yml", "--output-path=graft_http", "--fail-on-warning"]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True)
    assert (result.returncode, result.stderr) == (0, ""), result.stdout + result.stderr


def arguments_for(operation, module, http, token):
    name = operation["operationId"]
    required = [parameter["name"] for parameter in operation["parameters"] if parameter.get("required")]
    arguments = {key: SAMPLES.get(key) for key in required} | ARGUMENTS.get(name, {})
    assert None not in arguments.values(), f"add the arguments of {name} to SAMPLES or ARGUMENTS"
    if arguments.get("run_id") is LIVE:
        arguments["run_id"] = start(http, "waiting", "waiting")
    elif arguments.get("run_id") is FAILED:
        arguments["run_id"] = start(http, "f", "failed", fail=True)
    if content := operation.get("requestBody", {}).get("content"):
        body = {"token": token} if name == "sign_in" else arguments.get("body", {})
        record = content["application/json"]["schema"].get("$ref", "").rpartition("/")[2]
        arguments["body"] = getattr(module, record).from_dict(body) if record else body
    return arguments


def test_a_generated_client_calls_every_route(member, http, tmp_path, monkeypatch, subtests):
    document = http.get("/api/v1/openapi.json").json()
    generate_client(document, tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    package, problem = importlib.import_module("graft_http"), importlib.import_module("graft_http.models").Problem
    start(http, "f", "succeeded", "done")
    start(http, "frames", "succeeded", "frames")
    start(http, "f", "failed", "failed", fail=True)
    for run_id in ("paused", "resumable"):
        start(http, "waiting", "waiting", run_id)
    http.post("/api/v1/runs/resumable/pause").raise_for_status()
    request = {"name": "echo", "data": "hi", "id": "first", "start": {"flow": "talk"}}
    for run_id in ("asked", "upgraded"):
        http.post(f"/api/v1/runs/{run_id}/request", json=request).raise_for_status()
    deploy(tmp_path / "flows/talk.py", "--server", member.servers)  # its directory has changed

    order = ["get", "post", "put", "delete"]
    operations = [entry for methods in document["paths"].values() for entry in methods.items()]
    for _, operation in sorted(operations, key=lambda entry: order.index(entry[0])):
        with subtests.test(name := operation["operationId"]):
            tag = operation["tags"][0].replace(".", "_").replace("-", "_")
            module = importlib.import_module(f"graft_http.api.{tag}.{name}")
            arguments = arguments_for(operation, module, http, member.token)
            http.headers["Authorization"] = f"Bearer {WEBHOOK_TOKEN if name == 'deliver_webhook' else member.token}"
            client = package.AuthenticatedClient(member.urls["a"], member.token).set_httpx_client(http)
            try:
                response = module.sync_detailed(client=client, **arguments)
            finally:
                http.headers["Authorization"] = f"Bearer {member.token}"
            assert isinstance(response.parsed, problem) == (name in UNAVAILABLE), response.content
            if hasattr(response.parsed, "to_dict"):  # the client's records lose nothing
                assert response.parsed.to_dict() == json.loads(response.content)
