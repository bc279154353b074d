"""The Helm chart on a real API server. Members run as processes on loopback, in place of pods."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import httpx2
import pytest
import trio
import yaml

from graft.client import Client
from graft.config import load
from graft.config.consistency import unfit_for_serving
from graft.security.certs import generate_dev_certificates
from graft.security.tls import ClientSecurity
from tests.chaos.fleet import free_port
from tests.compatibility.releases import PREVIOUS, check_out
from tests.executors.kubernetes.control_plane import ROLE, ROOT, running_control_plane
from tests.executors.kubernetes.kubelet import expand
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


def expand_variables(container, pod, host):
    """Return the variables that a kubelet would set, apart from the capacity (see `test_helm_values.py`)."""
    fields, environ = {"metadata.name": pod, "status.podIP": host}, {}
    for item in container["env"]:
        if "value" in item:
            environ[item["name"]] = expand(item["value"], environ)
        elif field := item["valueFrom"].get("fieldRef"):
            environ[item["name"]] = fields[field["fieldPath"]]
    return {name: value for name, value in environ.items() if "RESOURCES" not in name}


@contextmanager
def published_endpoint(plane, service, pod, host, port):
    """Stand in for the EndpointSlice controller. The type is FQDN, since an IPv4 slice cannot hold loopback."""
    endpoints = {
        "metadata": {"name": pod, "labels": {"kubernetes.io/service-name": service["metadata"]["name"]}},
        "addressType": "FQDN",
        "ports": [{"name": service["spec"]["ports"][0]["name"], "port": port}],
        "endpoints": [{"addresses": [host], "targetRef": {"kind": "Pod", "name": pod}}],
    }
    path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
    plane.request("POST", path, endpoints)
    yield
    plane.request("DELETE", f"{path}/{pod}")


@contextmanager
def running_pod(plane, pod, host, port, volumes, root, program=(sys.executable, "-m", "graft")):
    """Run a pod's command with its settings and service account, and yield its readiness probe."""
    stateful_set = get(plane, "statefulset", pod.rpartition("-")[0])["spec"]
    spec, http = stateful_set["template"]["spec"], f"127.0.0.1:{free_port()}"
    (container,) = spec["containers"]
    settings = mount_volumes(container, pod, volumes, root)
    (root / "token").write_text(run(plane, "kubectl", "create", "token", spec["serviceAccountName"]))
    address = expand_variables(container, pod, host)["GRAFT_TRANSPORT__ADVERTISE_ADDRESS"]
    overrides = {
        "node_id": pod,
        "transport.advertise_address": address.replace(":7400", f":{port}"),
        "transport.listen_host": host,
        "transport.listen_port": port,
        "observability.http_listen": http,
        "discovery.kubernetes.api_server": plane.cluster["server"],
        "discovery.kubernetes.ca_file": plane.directory / "ca.crt",
        "discovery.kubernetes.token_file": root / "token",
        "resources.worker_user": "",
        "resources.worker_processes": 1,
    }
    flags = [f"--set={key}={value}" for key, value in overrides.items()]
    command = [*program, *container["args"][1:-1], settings, *flags]
    environ = {name: value for name, value in os.environ.items() if not name.startswith("GRAFT_")} | {"no_proxy": "*"}

    def is_ready():
        assert process.poll() is None, f"{pod} exited"
        with suppress(httpx2.TransportError):
            return client.get(container["readinessProbe"]["httpGet"]["path"]).is_success

    with (
        httpx2.Client(base_url=f"http://{http}", trust_env=False) as client,
        published_endpoint(plane, get(plane, "service", stateful_set["serviceName"]), pod, host, port),
        subprocess.Popen(command, env=environ) as process,
    ):
        try:
            yield is_ready
        finally:
            process.kill()


@pytest.mark.release
def test_members_form_a_cluster_and_rejoin_it_at_new_addresses(plane, tmp_path, tmp_path_factory):
    deploy(plane, "install", "orders", MINIMAL, WORKERS)
    certificates = generate_dev_certificates(tmp_path / "tls", "orders", list(PODS))
    (tmp_path / "settings").mkdir()
    for name, text in get(plane, "configmap", "orders")["data"].items():
        (tmp_path / "settings" / name).write_text(text)
    previous = check_out(PREVIOUS, tmp_path / "previous")
    port, unused_hosts, hosts = free_port(), (f"127.0.0.{number}" for number in range(2, 255)), {}
    roots = {pod: tmp_path_factory.mktemp("pod") for pod in PODS}
    stacks = {pod: ExitStack() for pod in PODS}

    async def list_members(host):
        security = ClientSecurity(certificates.clients["operator"], "orders")
        async with Client(f"{host}:{port}", security=security, patience_seconds=120) as client:
            return await client.members()

    def has_rejoined(host):
        addresses = {member.id: member.address for member in trio.run(list_members, host) if member.live}
        return addresses == {pod: f"[{hosts[pod]}]:{port}" for pod in PODS}

    def replace_pods(*pods, **options):
        for pod in pods:
            stacks[pod].close()
            hosts[pod] = next(unused_hosts)
        started = [running_pod(plane, pod, hosts[pod], port, tmp_path, roots[pod], **options) for pod in pods]
        for is_ready in [stacks[pod].enter_context(process) for pod, process in zip(pods, started, strict=True)]:
            until_sync(is_ready, 180)
        for host in hosts.values():
            until_sync(partial(has_rejoined, host), 180)

    with ExitStack() as stack:
        for pod_stack in stacks.values():
            stack.push(pod_stack)
        replace_pods(*PODS, program=previous)
        replace_pods("orders-2")
        replace_pods("orders-0")
        replace_pods(*PODS)
        members = trio.run(list_members, hosts["orders-0"])
    assert {member.id: member.role for member in members} == PODS
    assert [member.id for member in members if member.slots["*"] == 7] == ["orders-worker-0"]


@pytest.mark.release
def test_upgrade_from_the_previous_chart(plane, tmp_path):
    """The API server refuses a change to an immutable field, such as a selector or a volume claim template."""
    check_out(PREVIOUS, tmp_path, [chart := CHART.relative_to(ROOT)])
    run(plane, "helm", "install", "old", tmp_path / chart, MINIMAL, WORKERS)
    before = get(plane, "statefulset", "old", "old-worker")["items"]
    run(plane, "helm", "upgrade", "old", CHART, "--reset-then-reuse-values", "--set=image=graft:2")
    for old, new in zip(before, get(plane, "statefulset", "old", "old-worker")["items"], strict=True):
        assert new["metadata"]["uid"] == old["metadata"]["uid"]
        (container,) = new["spec"]["template"]["spec"]["containers"]
        assert container["image"] == "graft:2"
        # A reference expands only if the merge has kept the order of the variables.
        assert (
            expand_variables(container, "old-0", "10.0.0.7")["GRAFT_TRANSPORT__ADVERTISE_ADDRESS"] == "[10.0.0.7]:7400"
        )


@pytest.mark.release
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
    environ = expand_variables(after["spec"]["containers"][0], "shop-0", "10.0.0.7")
    (tmp_path / "voters.yaml").write_text(get(plane, "configmap", "shop")["data"]["voters.yaml"])
    settings = load([tmp_path / "voters.yaml"], environ=environ).settings
    assert unfit_for_serving(settings) == []
    assert settings.discovery.initial_set() == ("shop-0", "shop-1", "shop-2")
    assert environ["GRAFT_DATA"] == "/var/lib/graft"  # where `kubectl exec POD -- graft status` looks
    assert {"shop.default", "shop.default.svc.cluster.local"} < set(settings.web.allowed_hosts)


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


@pytest.mark.release
def test_a_release_name_that_is_too_long_for_pods_is_rejected(plane):
    run(plane, "helm", "template", "a" * 46, CHART, MINIMAL)
    assert "shorten the release name" in run(plane, "helm", "template", "a" * 46, CHART, MINIMAL, WORKERS, code=1)
