"""A real Kubernetes control plane on loopback: etcd, the API server, the controllers and the scheduler."""

import json
import os
import secrets
import shutil
import ssl
import subprocess
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx2
import pytest
import trustme
import yaml

from tests.chaos.fleet import free_port
from tests.support.waiting import until_sync

ROOT = Path(__file__).parents[3]
ROLE = ROOT / "examples/deploy/kubernetes/executor-role.yaml"
PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler")
GROUPS = {"jobs": "batch", "roles": "rbac.authorization.k8s.io", "rolebindings": "rbac.authorization.k8s.io"}


def write_kubeconfig(path, cluster, user, namespace="default"):
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": namespace}}],
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": user}],
    }
    path.write_text(yaml.safe_dump(document))
    return path


class ControlPlane:
    """An administrator's access to the API server."""

    def __init__(self, directory, port):
        self.directory, self.port, self.ca, self.token = directory, port, trustme.CA(), secrets.token_hex()
        self.ca.cert_pem.write_to_path(directory / "ca.crt")
        self.cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(directory / "ca.crt")}
        self.http = httpx2.Client(
            base_url=self.cluster["server"],
            verify=ssl.create_default_context(cafile=directory / "ca.crt"),
            headers={"Authorization": f"Bearer {self.token}"},
            timeout=60,
            trust_env=False,
        )

    def request(self, method, path, body=None, *, allow=(), **params):
        """Return the response's object, or None if its status code is in `allow`."""
        headers = {"Content-Type": "application/strategic-merge-patch+json"} if method == "PATCH" else {}
        response = self.http.request(method, path, json=body, params=params, headers=headers)
        assert response.is_success or response.status_code in allow, response.text
        return response.json() if response.is_success else None

    def is_ready(self):
        with suppress(httpx2.TransportError):
            return self.http.get("/readyz").is_success


class Namespace:
    """A new namespace. Its `kubeconfig` has only the permissions of the Role that Graft ships."""

    def __init__(self, plane):
        self.plane, self.name = plane, f"test-{secrets.token_hex(4)}"
        plane.request("POST", "/api/v1/namespaces", {"metadata": {"name": self.name}})
        for item in yaml.safe_load_all(ROLE.read_text()):
            self.request("POST", f"{item['kind'].lower()}s", item, fieldValidation="Strict")
        for account in ("default", "graft"):
            self.request("POST", "serviceaccounts", {"metadata": {"name": account}})
        self.token = self.request("POST", "serviceaccounts/graft/token", {})["status"]["token"]
        self.kubeconfig = write_kubeconfig(plane.directory / self.name, plane.cluster, {"token": self.token}, self.name)
        headers = {"Authorization": f"Bearer {self.token}"}
        until_sync(lambda: plane.http.get(self._path("jobs"), headers=headers).is_success)

    def request(self, method, path, body=None, **options):
        return self.plane.request(method, self._path(path), body, **options)

    def items(self, resource, **params):
        return self.request("GET", resource, **params)["items"]

    def evict(self, pod):
        name = pod["metadata"]["name"]
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        self.request("POST", f"pods/{name}/eviction", eviction)

    def is_empty(self):
        return not any(self.items(resource) for resource in ("jobs", "pods", "secrets"))

    def dump(self):
        return json.dumps([self.items(resource) for resource in ("jobs", "pods", "events")])

    def _path(self, path):
        group = GROUPS.get(path.partition("/")[0])
        return f"{f'/apis/{group}' if group else '/api'}/v1/namespaces/{self.name}/{path}"


@contextmanager
def running_control_plane(directory):
    programs, processes = _find_programs(), {}
    port, *etcd_ports = (free_port() for _ in range(3))
    etcd, peer = (f"http://127.0.0.1:{number}" for number in etcd_ports)
    plane = ControlPlane(directory, port)
    certificate = plane.ca.issue_cert("127.0.0.1", "api.test")
    certificate.private_key_and_cert_chain_pem.write_to_path(directory / "server.pem")
    certificate.private_key_pem.write_to_path(directory / "accounts.key")
    (directory / "tokens.csv").write_text(f"{plane.token},admin,1,system:masters\n")
    write_kubeconfig(directory / "admin", plane.cluster, {"token": plane.token})

    def start(name, arguments):
        with (directory / f"{name}.log").open("w") as log:
            command = [programs[name], *arguments.split()]
            processes[name] = subprocess.Popen(command, cwd=directory, env={}, stdout=log, stderr=log)
        stack.enter_context(processes[name])
        stack.callback(processes[name].kill)

    def is_ready():
        for name, process in processes.items():
            assert process.poll() is None, (directory / f"{name}.log").read_text()[-3000:]
        return plane.is_ready()

    with ExitStack() as stack, plane.http:
        start(
            "etcd",
            f"""--data-dir=etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls={peer}
            --initial-advertise-peer-urls={peer} --initial-cluster=default={peer} --unsafe-no-fsync""",
        )
        start(
            "kube-apiserver",
            f"""--etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port}
            --tls-cert-file=server.pem --tls-private-key-file=server.pem --client-ca-file=ca.crt
            --token-auth-file=tokens.csv --authorization-mode=RBAC --endpoint-reconciler-type=none
            --service-account-issuer=https://localhost --service-account-key-file=accounts.key
            --service-account-signing-key-file=accounts.key --service-cluster-ip-range=10.0.0.0/24
            --disable-admission-plugins=TaintNodesByCondition""",
        )
        until_sync(is_ready, 180)
        common = "--kubeconfig=admin --secure-port=0 --leader-elect=false --kube-api-qps=500"
        start("kube-controller-manager", f"{common} --controllers=job,garbagecollector,resourcequota")
        start("kube-scheduler", common)
        yield plane


def _find_programs():
    path = os.pathsep.join([str(ROOT / ".nox/servers/kubernetes/bin"), *os.get_exec_path()])
    programs = {name: shutil.which(name, path=path) for name in PROGRAMS}
    if missing := [name for name, location in programs.items() if not location]:
        report = pytest.fail if os.environ.get("GRAFT_TEST_SERVERS") == "required" else pytest.skip
        report(f"{', '.join(missing)} not found: run .ci/install-kubernetes")
    return programs
