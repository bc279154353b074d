"""The executor contract, on an existing cluster with TLS and on the local cluster."""

import json
import shutil
import socket
import ssl

import httpx2
import psutil
import pytest
import trustme

from graft.executors.context import ExecutorContext
from graft.executors.dask import Settings, open_executor
from graft.platform.processes import start_time
from graft.testing import ExecutorContract
from graft.testing.executor_contract import HOLD, Harness
from tests.executors.dask.servers import dask_cluster
from tests.support.waiting import never, until, until_sync

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def existing(tmp_path_factory):
    directory = tmp_path_factory.mktemp("dask")
    authority = trustme.CA()
    authority.cert_pem.write_to_path(directory / "ca.pem")
    issuer = authority.create_child_ca()  # Graft trusts only this intermediate
    issuer.cert_pem.write_to_path(directory / "issuer.pem")
    issuer.issue_cert("dask").private_key_and_cert_chain_pem.write_to_path(directory / "dask.pem")
    tls = ("--protocol", "tls", "--tls-ca-file", "ca.pem", "--tls-cert", "dask.pem")
    with dask_cluster(directory) as cluster:
        cluster.start_scheduler(*tls)
        cluster.start_worker(*tls)
        cluster.start_worker(*tls)
        settings = Settings(cluster.address, tls_ca_file="issuer.pem", tls_cert="dask.pem")
        yield settings, ExecutorContext("dask", directory, stop_grace_seconds=0.3, base=directory)


@pytest.fixture(scope="module")
def local(tmp_path_factory):
    directory = tmp_path_factory.mktemp("local")
    yield Settings(threads=2, idle_timeout=300), ExecutorContext("dask", directory, stop_grace_seconds=0.3)
    pid = contact(directory)["pid"]
    shutil.rmtree(directory, ignore_errors=True)  # this ends the cluster
    until_sync(lambda: not start_time(pid))


def contact(directory):
    return json.loads((directory / "cluster.json").read_text())


class TestDask(ExecutorContract):
    @pytest.fixture(params=[pytest.param("existing", marks=pytest.mark.release), "local"])
    def connect(self, request):
        arguments = request.getfixturevalue(request.param)
        return lambda: open_executor(*arguments)


async def test_the_local_cluster_admits_only_its_owner(local, tmp_path):
    async with open_executor(*local) as executor:
        await Harness(None, tmp_path, "owner", 60).call(executor.reattach, "owner")
    directory = local[1].state_directory
    assert (directory / "cluster.json").stat().st_mode & 0o077 == 0
    sockets = psutil.Process(contact(directory)["pid"]).net_connections()
    addresses = [tuple(entry.laddr) for entry in sockets if entry.status == "LISTEN"]
    assert {host for host, _ in addresses} == {"127.0.0.1"}
    assert sorted(map(anonymous_response, addresses)) == ["404", "404", "refused", "refused"]


def anonymous_response(address):
    try:
        return str(httpx2.get(f"http://127.0.0.1:{address[1]}/health", trust_env=False, timeout=60).status_code)
    except httpx2.TransportError:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    try:
        with socket.create_connection(address) as plain, tls.wrap_socket(plain) as stream:
            return "accepted" if stream.recv(1) else "refused"
    except OSError:
        return "refused"


@pytest.mark.release
async def test_the_local_cluster_exits_only_when_idle_and_restarts_on_demand(tmp_path):
    async def start(job):
        """Submit repeatedly, as the tracker does: a cluster counts as idle until the job has started."""
        await harness.call(executor.submit, job, until=lambda _: (tmp_path / job.label).exists())

    harness = Harness(None, tmp_path, "owner", 60)
    (tmp_path / "hold").touch()
    async with open_executor(Settings(idle_timeout=2), ExecutorContext("dask", tmp_path)) as executor:
        try:
            await start(harness.job("a", f"touch a; {HOLD}"))
            pid = contact(tmp_path)["pid"]
            await never(lambda: not start_time(pid), 3.5)
        finally:
            harness.release()
        await until(lambda: not start_time(pid))
        await start(harness.job("b", "touch b"))
    await until(lambda: not (tmp_path / "cluster.json").exists())
