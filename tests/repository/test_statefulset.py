"""The StatefulSet in `examples/deploy/`, whose pods share one ConfigMap."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from graft.config import Settings, load
from graft.config.consistency import unfit_for_serving
from graft.member.server.identity import DirectoryIdentity
from graft.member.server.prober import FoundCluster, PeerState, Wait, decide
from graft.platform.privileges import CAPABILITIES
from graft.raft import RaftMember
from tests.executors.kubernetes.kubelet import expand

yaml = pytest.importorskip("yaml")
FILE = Path(__file__).resolve().parents[2] / "examples" / "deploy" / "kubernetes" / "graft.yaml"


@pytest.fixture(scope="module")
def objects() -> dict[str, Any]:
    return {document["kind"]: document for document in yaml.safe_load_all(FILE.read_text())}


def settings_of(objects: dict[str, Any], pod: str, directory: Path) -> Settings:
    """Load a pod's settings from the mounted file and the environment, expanding its references."""
    (container,) = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    assert container["args"] == ["graft", "serve", "--config", "/etc/graft/graft.toml"]
    environ = {"POD_NAME": pod, "GRAFT_POD_IP": "10.0.0.7", "MILLICORES": "1000"}
    environ |= {item["name"]: expand(item["value"], environ) for item in container["env"] if "value" in item}
    file = directory / "graft.toml"
    file.write_text(objects["ConfigMap"]["data"]["graft.toml"])
    return load([str(file)], environ=environ, host_name=pod).settings


def test_every_pod_has_valid_settings(objects: dict[str, Any], tmp_path: Path) -> None:
    spec = objects["StatefulSet"]["spec"]
    name = objects["StatefulSet"]["metadata"]["name"]
    pods = [f"{name}-{ordinal}" for ordinal in range(spec["replicas"])]
    for pod in [*pods, f"{name}-{spec['replicas']}"]:
        settings = settings_of(objects, pod, tmp_path)
        assert unfit_for_serving(settings) == []
        assert settings.node_id == pod
        assert list(settings.discovery.initial_set()) == pods
        assert settings.transport.advertise_address == f"[10.0.0.7]:{settings.transport.listen_port}"


def test_steps_are_isolated_and_a_pod_mounts_only_its_own_key(objects: dict[str, Any], tmp_path: Path) -> None:
    settings = settings_of(objects, "graft-0", tmp_path)
    (container,) = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    assert settings.resources.worker_user
    assert container["securityContext"]["capabilities"] == {"drop": ["ALL"], "add": list(CAPABILITIES)}
    mounts = [mount for mount in container["volumeMounts"] if mount["name"] == "certs"]
    assert {mount["mountPath"]: mount.get("subPath") or mount["subPathExpr"] for mount in mounts} == {
        settings.security.ca_file: "ca.crt",
        settings.security.cert_file: "$(POD_NAME).crt",
        settings.security.key_file: "$(POD_NAME).key",
    }


def test_manifests_are_consistent(objects: dict[str, Any], tmp_path: Path) -> None:
    spec, service = objects["StatefulSet"]["spec"], objects["Service"]
    settings = settings_of(objects, "graft-0", tmp_path)
    template = spec["template"]
    assert service["metadata"]["name"] == spec["serviceName"] == settings.service_name
    assert service["spec"]["clusterIP"] == "None"
    assert service["spec"]["publishNotReadyAddresses"] is True
    assert service["spec"]["selector"].items() <= template["metadata"]["labels"].items()
    assert spec["selector"]["matchLabels"].items() <= template["metadata"]["labels"].items()
    ports = {port["name"]: port["port"] for port in service["spec"]["ports"]}
    assert ports[settings.discovery.kubernetes.port_name] == settings.transport.listen_port
    (container,) = template["spec"]["containers"]
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    volumes = {
        volume["name"]
        for volume in [*template["spec"]["volumes"], *(v["metadata"] for v in spec["volumeClaimTemplates"])]
    }
    assert set(mounts) == volumes
    assert mounts["data"] == settings.storage.directory
    assert template["spec"]["terminationGracePeriodSeconds"] > settings.engine.drain_timeout
    (rule,) = objects["Role"]["rules"]
    assert rule == {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list", "watch"]}


def test_initial_pods_bootstrap_and_an_extra_pod_waits(objects: dict[str, Any], tmp_path: Path) -> None:
    founders = settings_of(objects, "graft-0", tmp_path).discovery.initial_set()
    members = tuple(RaftMember(name, n + 1) for n, name in enumerate(founders))
    seen = {peer.id: PeerState(peer.id, peer.incarnation, f"{peer.id}.graft:7400", "", members) for peer in members}
    for member in members:
        others = {name: answer for name, answer in seen.items() if name != member.id}
        assert isinstance(
            decide(DirectoryIdentity(member.id, member.incarnation), "graft", founders, 0, others), FoundCluster
        )
    assert isinstance(decide(DirectoryIdentity("graft-3", 9), "graft", founders, 0, seen), Wait)
