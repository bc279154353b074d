"""The Helm chart on a real API server. Members run as processes on loopback, in place of pods."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx2
import pytest
import trio
import yaml

from graft.client import Client
from graft.config import load, unfit_for_serving
from graft.security.certs import generate_dev_certificates
from graft.security.tls import ClientSecurity
from tests.chaos.fleet import free_port
from tests.executors.kubernetes.control_plane import ROLE, ROOT, running_control_plane
from tests.support.programs import find_program
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

CHART = ROOT / "examples/deploy/helm"
MINIMAL = "--set=image=graft:1,tls.secretName=certs"
WORKERS = "--set=workers.enabled=true,workers.settings.resources.total=7,settings.engine.lease=60s"
EVERYTHING = (
    "--set=image=graft:2,tls.certManager.issuer=ca,serviceMonitor.enabled=true,jobs.namespace=batch,"
    "web.tlsSecretName=web,encryption.secretName=master,voters.replicas=5,env[0].name=A,env[0].value=b"
)
PODS = {"orders-0": "voter", "orders-1": "voter", "orders-2": "voter", "orders-worker-0": "executor"}


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    with running_control_plane(tmp_path_factory.mktemp("kubernetes")) as plane:
        yield plane


def run(plane, program, *arguments, stdin=None, code=0):
    command = [find_program(program), f"--kubeconfig={plane.directory / 'admin'}", *arguments]
    done = subprocess.run(
        command, input=stdin, env={"HOME": plane.directory}, capture_output=True, text=True, check=False
    )
    assert done.returncode == code, done.stderr
    return done.stderr if code else done.stdout


def get(plane, *arguments):
    return json.loads(run(plane, "kubectl", "get", "--output=json", *arguments))


def deploy(plane, verb, release, *values):
    manifests = run(plane, "helm", "template", release, CHART, *values)
    run(plane, "kubectl", "apply", "--dry-run=server", "--validate=strict", "--filename=-", stdin=manifests)
    run(plane, "helm", verb, release, CHART, *values)


def mount_volumes(container, pod, volumes, root):
    """Copy the files that a kubelet would mount to `root`."""
    for mount in container["volumeMounts"]:
        if name := mount.get("subPath") or mount.get("subPathExpr"):
            target = root / mount["mountPath"].lstrip("/")
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(volumes / mount["name"] / name.replace("$(GRAFT_NODE_ID)", pod), target)
    settings = root / container["args"][-1].lstrip("/")
    settings.write_text(settings.read_text().replace(": /", f": {root}/"))
    return settings


def publish_endpoint(plane, service, pod, port):
    """Stand in for the EndpointSlice controller. The type is FQDN, since an IPv4 slice cannot hold loopback."""
    endpoints = {
        "metadata": {"name": pod, "labels": {"kubernetes.io/service-name": service["metadata"]["name"]}},
        "addressType": "FQDN",
        "ports": [{"name": service["spec"]["ports"][0]["name"], "port": port}],
        "endpoints": [{"addresses": ["127.0.0.1"], "targetRef": {"kind": "Pod", "name": pod}}],
    }
    plane.request("POST", "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", endpoints)


@contextmanager
def running_pod(plane, pod, port, volumes, root):
    """Run a pod's command with its settings and service account, and yield its readiness probe."""
    stateful_set = get(plane, "statefulset", pod.rpartition("-")[0])["spec"]
    spec, http = stateful_set["template"]["spec"], f"127.0.0.1:{free_port()}"
    (container,) = spec["containers"]
    settings = mount_volumes(container, pod, volumes, root)
    (root / "token").write_text(run(plane, "kubectl", "create", "token", spec["serviceAccountName"]))
    overrides = {
        "node_id": pod,
        "transport.listen_host": "127.0.0.1",
        "transport.listen_port": port,
        "observability.http_listen": http,
        "discovery.kubernetes.api_server": plane.cluster["server"],
        "discovery.kubernetes.ca_file": plane.directory / "ca.crt",
        "discovery.kubernetes.token_file": root / "token",
        "resources.worker_user": "",
        "resources.worker_processes": 1,
    }
    flags = [f"--set={key}={value}" for key, value in overrides.items()]
    command = [sys.executable, "-m", *container["args"][:-1], settings, *flags]
    environ = {name: value for name, value in os.environ.items() if not name.startswith("GRAFT_")} | {"no_proxy": "*"}

    def is_ready():
        assert process.poll() is None, f"{pod} exited"
        with suppress(httpx2.TransportError):
            return client.get(container["readinessProbe"]["httpGet"]["path"]).is_success

    with (
        httpx2.Client(base_url=f"http://{http}", trust_env=False) as client,
        subprocess.Popen(command, env=environ) as process,
    ):
        try:
            publish_endpoint(plane, get(plane, "service", stateful_set["serviceName"]), pod, port)
            yield is_ready
        finally:
            process.kill()


@pytest.mark.release
def test_members_form_a_cluster_by_kubernetes_discovery(plane, tmp_path, tmp_path_factory):
    deploy(plane, "install", "orders", MINIMAL, WORKERS)
    certificates = generate_dev_certificates(tmp_path / "tls", "orders", list(PODS))
    (tmp_path / "settings").mkdir()
    for name, text in get(plane, "configmap", "orders")["data"].items():
        (tmp_path / "settings" / name).write_text(text)
    ports = {pod: free_port() for pod in PODS}

    async def list_members():
        security = ClientSecurity(certificates.clients["operator"], "orders")
        async with Client(f"127.0.0.1:{ports['orders-0']}", security=security, patience_seconds=120) as client:
            return await client.members()

    with ExitStack() as stack:
        pods = [running_pod(plane, pod, port, tmp_path, tmp_path_factory.mktemp("pod")) for pod, port in ports.items()]
        for is_ready in [stack.enter_context(pod) for pod in pods]:
            until_sync(is_ready, 180)
        members = trio.run(list_members)
    assert {member.id: member.role for member in members} == PODS
    assert [member.id for member in members if member.slots["*"] == 7] == ["orders-worker-0"]


def test_upgrade_to_every_feature(plane, tmp_path):
    definition = f"--filename={Path(__file__).with_name('servicemonitor-crd.yaml')}"
    run(plane, "kubectl", "create", definition)
    run(plane, "kubectl", "create", "namespace", "batch")
    deploy(plane, "install", "shop", MINIMAL)
    before = get(plane, "statefulset", "shop")["spec"]["template"]
    run(plane, "kubectl", "wait", "--for=condition=Established", "--timeout=120s", definition)
    deploy(plane, "upgrade", "shop", WORKERS, EVERYTHING)

    after = get(plane, "statefulset", "shop")["spec"]["template"]
    assert before["metadata"]["annotations"] != after["metadata"]["annotations"], "new settings must restart the pods"
    role = get(plane, "role", "default-shop-executor", "--namespace=batch")
    assert role["rules"] == next(yaml.safe_load_all(ROLE.read_text()))["rules"]
    scraped = get(plane, "servicemonitor", "shop")["spec"]["selector"]["matchLabels"]
    assert scraped.items() <= get(plane, "service", "shop-members")["metadata"]["labels"].items()
    assert get(plane, "statefulset", get(plane, "hpa", "shop-worker")["spec"]["scaleTargetRef"]["name"])
    variables = after["spec"]["containers"][0]["env"]
    variables = [item for item in variables if "RESOURCES" not in item["name"]]  # see `test_helm_values.py`
    environ = {item["name"]: item.get("value", "shop-0").replace("$(GRAFT_NODE_ID)", "shop-0") for item in variables}
    (tmp_path / "voters.yaml").write_text(get(plane, "configmap", "shop")["data"]["voters.yaml"])
    settings = load([tmp_path / "voters.yaml"], environ=environ).settings
    assert unfit_for_serving(settings) == []
    assert settings.discovery.initial_set() == ("shop-0", "shop-1", "shop-2")


@pytest.mark.parametrize(
    "value",
    [
        "image=",
        "tls.secretName=",
        "voters.replicas=2",
        "jobs.namespace=default",
        "workers.replicas=9,workers.enabled=true",
        "settings.storage.directory=/data",
        "settings.transport.listen_port=9090",
    ],
)
def test_invalid_value_is_named(plane, value):
    error = run(plane, "helm", "template", "orders", CHART, MINIMAL, f"--set={value}", code=1)
    assert f"`{value.partition('=')[0]}`" in error


@pytest.mark.release
def test_misspelled_value_is_rejected(plane):
    assert "secretname" in run(plane, "helm", "template", "x", CHART, MINIMAL, "--set=encryption.secretname=k", code=1)
