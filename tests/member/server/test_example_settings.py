"""Members that start from the example YAML files."""

from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio

from graft import Factory
from graft.cli.commands.cluster.serve import _check_complete
from graft.client import Client, Start
from graft.config import load
from graft.errors import RunConflict, UsageError
from graft.member.discovery import kubernetes
from graft.security.certs import generate_dev_certificates
from graft.storage.directory import Layout
from tests.chaos.fleet import free_port
from tests.member.server.harness import FLOW
from tests.support.discovery import KubernetesWorld
from tests.support.servers import plan_of
from tests.support.waiting import until

EXAMPLES = Path(__file__).parents[2] / "config" / "examples"
COMPLETE = Path(__file__).parents[3] / "examples" / "deployment" / "settings"


@pytest.mark.parametrize("name", ["full", "production"])
def test_serve_names_what_is_missing(name):
    with pytest.raises(UsageError) as caught:
        _check_complete(load([EXAMPLES / f"{name}.yaml"], host_name="h"))
    for key in ("security.ca_file", "discovery.founders", "transport.advertise_address"):
        assert key in caught.value.message + caught.value.hint


@pytest.mark.slow
async def test_single_node_uses_no_tcp_until_it_has_certificates(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    loaded = load([COMPLETE / "development.yaml"])
    _check_complete(loaded)
    with monkeypatch.context() as patch:
        for module in ("sockets", "server"):
            patch.setattr(f"graft.transport.{module}.resolve", lambda address, **_: pytest.fail(f"used {address}"))
        async with Factory(loaded.settings).open() as cluster, Client("unix:data/dev/socket") as client:
            run_id = await cluster.runs.start_run(Start(plan_of(FLOW), {"x": 4}, base=tmp_path))
            await cluster.runs.wait(run_id)
            assert [member.slots["*"] for member in await client.members()] == [10]

    generate_dev_certificates(tmp_path, "graft-cluster", ["dev-node"])
    snapshots = Layout(Path("data/dev")).snapshots
    for number in range(7):
        (snapshots / f"{number}.snapshot").touch()
    flags = {
        "node_id": "dev-node",
        "discovery.peers": [],
        "discovery.strategy": "static",
        "storage.data_dir": "data/dev",
        "transport.listen_address": "127.0.0.1",
        "transport.listen_port": 0,
        "transport.tls_ca_file": "ca.crt",
        "transport.tls_cert_file": "dev-node.crt",
        "transport.tls_key_file": "dev-node.key",
    }
    settings = load([EXAMPLES / "production.yaml", EXAMPLES / "full.yaml"], flags=flags).settings
    async with Factory(settings).open() as cluster:
        assert cluster.runs.run_view(run_id).outputs == {"result": 8}
        assert [member.address for member in await cluster.operators.members()] == [cluster.address]
        assert len(list(snapshots.glob("*.snapshot"))) == 5
        pools = await until(lambda: cluster._member.host.engine.state.pools)
        limits = {name.removeprefix("cluster.type:"): pool.limit for name, pool in pools.items()}
        assert limits == {"heavy-processor": 5, "light-processor": 20, "*": 10}


@asynccontextmanager
async def open_founders(file, directory, ports, flags_of):
    """Start the file's founders with loopback addresses and temporary paths, and yield the first."""
    generate_dev_certificates(directory, "graft-cluster", list(ports))
    clusters = {}

    async def serve(name):
        read = partial(load, [COMPLETE / file], host_name=name, environ={"POD_ADDRESS": f"127.0.0.1:{ports[name]}"})
        # The flags must not make up for a setting that the file lacks.
        written = read().settings
        assert all([written.security.ca_file, written.security.cert_file, written.security.key_file])
        assert written.transport.advertise_address
        flags = {
            "storage.data_dir": str(directory / name),
            "transport.listen_address": "127.0.0.1",
            "transport.listen_port": ports[name],
            "transport.tls_ca_file": str(directory / "ca.crt"),
            "transport.tls_cert_file": str(directory / f"{name}.crt"),
            "transport.tls_key_file": str(directory / f"{name}.key"),
        }
        loaded = read(flags=flags | flags_of(name))
        _check_complete(loaded)
        async with Factory(loaded.settings).open() as clusters[name]:
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        for name in ports:
            nursery.start_soon(serve, name)
        await until(lambda: len(clusters) == len(ports))
        yield clusters[min(ports)]
        nursery.cancel_scope.cancel()


@pytest.mark.release
@pytest.mark.slow
async def test_fixed_addresses_form_a_cluster_with_the_limits_of_the_file(tmp_path):
    ports = {name: free_port() for name in ("node-1", "node-2", "node-3")}
    loopback = {f"{name}:9090": f"127.0.0.1:{port}" for name, port in ports.items()}
    peers = [loopback[peer] for peer in load([COMPLETE / "cluster.yaml"]).settings.discovery.peers]

    def flags_of(name):
        return {"node_id": name, "discovery.peers": peers, "transport.advertise_address": loopback[f"{name}:9090"]}

    async with open_founders("cluster.yaml", tmp_path, ports, flags_of) as cluster:
        assert {member.id for member in await cluster.operators.members()} == set(ports)
        engine = cluster._member.host.engine
        await until(lambda: engine.state.meta.config)
        assert engine.state.default_retry.attempts == 3

        plan = plan_of('graft = 1\n[nodes.wait]\nsleep = "1d"')
        async with trio.open_nursery() as nursery:
            for _ in range(50):
                nursery.start_soon(cluster.runs.start_run, Start(plan, {}, base=tmp_path))
        with pytest.raises(RunConflict) as caught:
            await cluster.runs.start_run(Start(plan, {}, base=tmp_path))
        assert "`engine.max_concurrent_workflows`" in caught.value.hint


@pytest.mark.slow
async def test_pods_form_a_cluster_through_their_service(tmp_path, monkeypatch):
    ports = {name: free_port() for name in ("graft-0", "graft-1", "graft-2")}
    world = KubernetesWorld(tmp_path)
    monkeypatch.setattr(kubernetes, "make", partial(kubernetes.make, transport=world.api, account=tmp_path))
    for name, port in ports.items():
        await world.add(name, f"127.0.0.1:{port}")
    flags = {"discovery.kubernetes.api_server": f"https://127.0.0.1:{free_port()}"}

    async with open_founders("kubernetes.yaml", tmp_path, ports, lambda name: flags) as cluster:
        assert {member.id for member in await cluster.operators.members()} == set(ports)
    assert world.api.requests[0].url.params["labelSelector"] == "kubernetes.io/service-name=graft-cluster"
