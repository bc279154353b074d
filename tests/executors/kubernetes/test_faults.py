"""Bad configuration, and API server faults that a real one does not produce on demand."""

import json

import httpx2
import pytest
import trio

from graft.errors import InvalidConfig
from graft.executors.context import ExecutorContext
from graft.executors.interface import Job, Unavailable
from graft.executors.jobs.directory_store import DirectoryStore
from graft.executors.kubernetes import Settings, check, open_executor
from graft.executors.kubernetes.client import ApiClient
from graft.executors.kubernetes.kubeconfig import find_connection
from graft.executors.layout import request_name
from graft.executors.tracking.driver import open_tracker
from graft.executors.tracking.records import TrackerConfig
from tests.executors.kubernetes.control_plane import write_kubeconfig
from tests.executors.kubernetes.kubelet import exited, pod_status

CLUSTER = {"server": "https://api.invalid"}
VERSION = {"resourceVersion": "1"}
JOB = Job("g-0", "g", "", ("true",))


class FakeServer:
    """An in-memory API server whose Jobs have no Pods. `fault` may return a response to send instead."""

    def __init__(self):
        self.keys, self.requests, self.fault = [JOB.key], [], lambda request: None

    def __call__(self, request):
        self.requests.append(request)
        keys = self.keys if request.url.path.endswith("/jobs") else []
        items = [{"metadata": {"uid": key, "labels": {"graft/job": key}}, "spec": {}, "status": {}} for key in keys]
        listed = {"metadata": {"resourceVersion": str(len(self.requests))}, "items": items}
        return self.fault(request) or httpx2.Response(200, json=listed)


@pytest.fixture
def server(monkeypatch):
    server = FakeServer()
    monkeypatch.setattr(ApiClient, "_pool", lambda *_: httpx2.AsyncClient(transport=httpx2.MockTransport(server)))
    return server


@pytest.fixture
def context(tmp_path):
    environ = {"KUBECONFIG": str(write_kubeconfig(tmp_path / "config", CLUSTER, {}))}
    return ExecutorContext("k8s", tmp_path, "/jobs", base=tmp_path, environ=environ)


@pytest.fixture
async def executor(server, context):
    async with open_executor(Settings(image="graft"), context) as executor:
        yield executor


@pytest.mark.parametrize("count", [10, 500])
async def test_requests_do_not_grow_with_the_number_of_jobs(executor, server, count):
    server.keys = [f"g-{number}" for number in range(count)]
    assert len(await executor.watch("g", server.keys, 0)) == count
    assert len(server.requests) == 3


@pytest.mark.parametrize(
    "response",
    [httpx2.Response(410), httpx2.Response(200, json={"type": "ERROR", "object": {"code": 410}}), None],
    ids=["gone", "gone-event", "silent"],
)
async def test_a_broken_watch_neither_hides_changes_nor_spins(executor, server, autojump_clock, response):
    server.fault = lambda request: "watch" in request.url.params and (response or trio.Event().wait())
    await executor.reattach("g")
    for key in ("g-1", "g-2"):
        server.keys, started = [key], trio.current_time()
        assert key in await executor.watch("g", [key], 10)
        assert executor.poll_seconds <= trio.current_time() - started <= 10
    first, second = (request.url.params for request in server.requests if "watch" in request.url.params)
    assert int(first["resourceVersion"]) < int(second["resourceVersion"])


@pytest.mark.parametrize("code", [200, 302, 401, 409, 429, 500, 503, None])
async def test_an_outage_is_neither_a_failure_nor_a_deletion(executor, server, code):
    def fail(request):
        if code is None:
            raise httpx2.ReadTimeout("")
        return httpx2.Response(code, text="<html>")

    before = await executor.watch("g", [JOB.key], 0)
    server.fault = fail
    for method, *arguments in [
        (executor.submit, JOB),
        (executor.watch, "g", [JOB.key], 0),
        (executor.cancel, "g", [JOB.key]),
        (executor.reattach, "g"),
        (executor.clean_up, "g", [JOB.key]),
    ]:
        with pytest.raises(Unavailable):
            await method(*arguments)
    server.fault = lambda request: None
    assert await executor.watch("g", [JOB.key], 0) == before


def serve(server, **lists):
    """Make the server respond with these items, by resource."""

    def respond(request):
        resource = request.url.path.rpartition("/")[2]
        return resource in lists and httpx2.Response(200, json={"metadata": VERSION, "items": lists[resource]})

    server.fault = respond


def pod(status, **metadata):
    metadata |= {"uid": "p", "labels": {"graft/job": JOB.key}}
    return {"metadata": metadata, "spec": {"containers": [{}], "nodeName": "n1"}, "status": status}


@pytest.mark.parametrize("resource", ["jobs", "pods", "events"])
@pytest.mark.parametrize("items", [None, {}, "", [{}], [3]])
async def test_a_malformed_list_is_not_an_empty_one(executor, server, resource, items):
    await executor.watch("g", [JOB.key], 0)
    serve(server, **{resource: items})
    with pytest.raises(Unavailable, match="cannot parse"):
        await executor.watch("g", [JOB.key], 0)


@pytest.mark.parametrize(
    ("history", "blocker"),
    [
        (["Scheduled", "!FailedMount"], "FailedMount"),
        (["!FailedAttachVolume", "Scheduled"], "FailedAttachVolume"),
        (["!FailedMount", "!FailedCreatePodSandBox"], "FailedCreatePodSandBox"),
        (["!FailedMount", "Pulling"], None),
        (["Pulling", "!FailedToRetrieveImagePullSecret"], None),
        (["!FailedScheduling"], None),
    ],
)
async def test_a_starting_pod_is_blocked_while_its_latest_event_is_a_warning(executor, server, history, blocker):
    events = [
        {
            "involvedObject": {"uid": "p"},
            "type": "Warning" if name.startswith("!") else "Normal",
            "reason": name.lstrip("!"),
            "message": "details",
            "lastTimestamp": f"2030-01-01T00:00:0{second}Z",
        }
        for second, name in enumerate(history)
    ]
    container = {"name": "step", "state": {"waiting": {"reason": "ContainerCreating"}}}
    serve(server, pods=[pod({"phase": "Pending", "containerStatuses": [container]})], events=events[::-1])
    status = (await executor.watch("g", [JOB.key], 0))[JOB.key]
    expected = ("executor.failed", f"{blocker}: details") if blocker else ("", "the Pod is starting on n1")
    assert (status.state, status.error_type, status.reason) == ("pending", *expected)


@pytest.mark.parametrize(
    ("keys", "status", "expected"),
    [
        ([JOB.key], exited(143), ("finished", "executor.failed", True)),
        ([JOB.key], pod_status("Running", running={}), ("unknown", "executor.preempted", False)),
        ([JOB.key], exited(137, "OOMKilled"), ("finished", "executor.out_of_memory", False)),
        ([], exited(143), ("finished", "executor.failed", False)),
        ([], pod_status("Running", running={}), ("unknown", "", False)),
    ],
)
async def test_a_deleted_pod_may_be_restarted_unless_its_job_is_deleted_too(executor, server, keys, status, expected):
    server.keys = keys
    serve(server, pods=[pod(status, deletionTimestamp="2020-01-01T00:00:00Z")])
    status = (await executor.watch("g", [JOB.key], 0))[JOB.key]
    assert (status.state, status.error_type, "while its Job remains" in status.reason) == expected


def evicted(message, *conditions):
    conditions = [{"type": kind, "status": "True"} for kind in conditions]
    return exited(137, "ContainerStatusUnknown") | {"reason": "Evicted", "message": message, "conditions": conditions}


@pytest.mark.parametrize(
    ("status", "error_type", "reason"),
    [
        (exited(255, "Unknown"), "preempted", "probably in a restart"),
        (exited(137, "ContainerStatusUnknown"), "preempted", "probably in a restart"),
        (exited(255), "failed", "status 255"),
        (evicted("Pod ephemeral local storage usage exceeds the total limit of containers 20Mi."), "failed", "20Mi"),
        (evicted("The node was low on resource: ephemeral-storage."), "preempted", "low on resource"),
        (evicted("The node reached a limit.", "DisruptionTarget"), "preempted", "The node"),
    ],
)
async def test_a_pod_is_preempted_only_if_its_node_is_at_fault(executor, server, status, error_type, reason):
    serve(server, pods=[pod(status)])
    status = (await executor.watch("g", [JOB.key], 0))[JOB.key]
    assert (status.state, status.error_type) == ("finished", f"executor.{error_type}")
    assert reason in status.reason


async def test_pods_are_protected_from_autoscalers_unless_the_template_decides(server, context):
    (context.base / "pod.yaml").write_text("metadata: {annotations: {karpenter.sh/do-not-disrupt: 'false'}}")
    for template, karpenter in (("", "true"), ("pod.yaml", "false")):
        async with open_executor(Settings(image="graft", pod_template=template), context) as executor:
            await executor.submit(JOB)
        annotations = json.loads(server.requests[-1].content)["spec"]["template"]["metadata"]["annotations"]
        assert annotations["cluster-autoscaler.kubernetes.io/safe-to-evict"] == "false"
        assert annotations["karpenter.sh/do-not-disrupt"] == karpenter


@pytest.mark.slow
async def test_quota_errors_do_not_flood_the_server(executor, server, tmp_path, autojump_clock):
    async def call(function, *arguments):
        return function(*arguments)

    async def run(key):
        store.put(request_name("g", key), b"")
        verdict = await tracker.run(Job(key, "g", "", ("true",)), trio.lowlevel.checkpoint)
        assert verdict.error_type == "executor.unschedulable"
        assert "exceeded quota" in verdict.reason

    server.keys, store = [], DirectoryStore(tmp_path)
    server.fault = lambda request: request.method == "POST" and httpx2.Response(403, json={"message": "exceeded quota"})
    config = TrackerConfig(confirm_seconds=600, pending_seconds=60)
    async with open_tracker(executor, store, "g", config, call=call) as tracker, trio.open_nursery() as nursery:
        for number in range(100):
            nursery.start_soon(run, f"g-{number}")
    assert sum(request.method == "POST" for request in server.requests) < 40


def plugin(command, *args):
    return {"exec": {"apiVersion": "v1", "command": command, "args": list(args), "installHint": "Install it."}}


@pytest.mark.parametrize(
    ("user", "message"),
    [
        (plugin("./missing"), "Install it"),
        (plugin("/bin/sh", "-c", "echo log in >&2; exit 1"), "status 1: log in"),
        (plugin("/bin/echo", "hunter2"), "did not print an ExecCredential"),
        (plugin("/bin/echo", '{"status": {}}'), "neither a token"),
        ({"token": "hunter2\nx"}, "invalid characters"),
        ({"tokenFile": "missing"}, "cannot read"),
        ({"username": "a", "password": "hunter2"}, "`username` is not supported"),
        ({"as": "another"}, "`as` is not supported"),
        ({"client-key-data": "hunter2"}, "base64"),
    ],
)
async def test_bad_credentials_are_explained_but_not_quoted(server, context, user, message):
    write_kubeconfig(context.base / "config", CLUSTER, user)
    with pytest.raises((Unavailable, InvalidConfig), match=message) as raised:
        async with open_executor(Settings(), context) as executor:
            await executor.reattach("g")
    assert "hunter2" not in str(raised.value)
    assert not server.requests


@pytest.mark.parametrize(
    ("setting", "text", "message"),
    [
        ("kubeconfig", None, "cannot read the kubeconfig"),
        ("kubeconfig", "", "no current context"),
        ("kubeconfig", "a: b\ntoken: 'x", "line 2"),
        ("kubeconfig", "current-context: a", "no context named 'a'"),
        ("kubeconfig", "current-context: a\ncontexts: 3", "Expected `array`"),
        ("pod_template", "[]", "must be a YAML mapping"),
        ("pod_template", "nodeSelector: {}", "unknown field `nodeSelector`"),
        ("pod_template", "spec: {containers: [{name: main}]}", "no container named `step`"),
        ("pod_template", "metadata: {labels: {a: 1}}", "metadata.labels"),
        ("pod_template", "spec: &a {b: *a}", "invalid pod template"),
    ],
)
def test_bad_files_are_reported_before_a_run(context, setting, text, message):
    if text is not None:
        (context.base / "bad.yaml").write_text(text)
    with pytest.raises(InvalidConfig, match=message):
        check(Settings(**{setting: "bad.yaml"}), context)


@pytest.mark.parametrize(("store", "message"), [("", "no job store"), ("/jobs", "no kubeconfig")])
def test_missing_configuration(tmp_path, store, message):
    with pytest.raises(InvalidConfig, match=message):
        check(Settings(), ExecutorContext("k8s", tmp_path, store, environ={"HOME": str(tmp_path)}))


def test_kubeconfigs_merge_and_the_first_definition_wins(tmp_path):
    (tmp_path / "a").write_text(
        "users: [{name: test, user: {token: first}}]\n"
        "contexts: [{name: other, context: {cluster: test, namespace: batch}}]"
    )
    write_kubeconfig(tmp_path / "b", CLUSTER, {"token": "second"})
    environ = {"KUBECONFIG": f"{tmp_path}/missing::{tmp_path}/a:{tmp_path}/b"}
    assert find_connection(None, "", environ).user.token == "first"
    assert find_connection(None, "other", environ).namespace == "batch"
