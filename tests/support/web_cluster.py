"""Real `graft serve` processes with web listeners, for synchronous and async tests."""

import ssl
import subprocess
from contextlib import contextmanager

import httpx2
import trio

from graft.client import Client
from tests.chaos.fleet import free_port
from tests.support.forking import SCRIPT, start_forked
from tests.support.waiting import until, until_sync


class RetryReads(httpx2.AsyncHTTPTransport):
    """A transport that repeats a GET while it gets status 503, as it can whenever a stall causes an election."""

    def __init__(self):
        super().__init__(verify=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))  # plaintext needs no CA certificates

    async def handle_async_request(self, request):
        async def served():
            response = await send(request)
            if request.method != "GET" or response.status_code != 503:
                return response
            await response.aclose()

        send = super().handle_async_request
        return await until(served)


class WebCluster:
    """Members in plaintext on loopback. `urls` and `addresses` (gRPC) are by name, and `token` is an operator's."""

    def __init__(self, directory, names, settings):
        self.directory, self.names, self.settings = directory, list(names), settings
        self.addresses = {name: f"127.0.0.1:{free_port()}" for name in names}
        self.urls = {name: f"http://127.0.0.1:{free_port()}" for name in names}
        self.servers = ",".join(self.addresses.values())  # for --server
        self.processes, self.token = {}, ""

    def start(self, name):
        settings = {
            "web.listen": self.urls[name].removeprefix("http://"),
            "discovery.founders": ",".join(self.names),
            "discovery.peers": self.servers,
            "engine.lease": "60s",  # so that a stalled member does not lose its steps
            "resources.worker_processes": 1,
            "security.secrets_key": "k" * 32,
            "storage.quota": "256MiB",
            "storage.map_size": "1GiB",
        } | self.settings
        command = ["serve", "--plaintext", "--stop-at-eof", "--name", name]
        command += ["--data", self.directory / name, "--listen", self.addresses[name]]
        command += [f"--set={key}={value}" for key, value in settings.items()]
        with open(self.directory / f"{name}.log", "wb") as log:
            self.processes[name] = start_forked(
                [SCRIPT, *command], start_new_session=True, stdin=subprocess.PIPE, stdout=log, stderr=log
            )

    def is_serving(self, name):
        log = (self.directory / f"{name}.log").read_text()
        assert self.processes[name].poll() is None, log
        return "serves the web UI" in log

    def kill(self, name):
        with self.processes.pop(name) as process:
            process.kill()

    def client(self):
        return Client(*(self.addresses[name] for name in self.processes), patience_seconds=60, call_seconds=60)

    def api(self, name, **options):
        """Return an operator's async HTTP client for a member, with paths relative to /api/v1."""
        defaults = {"headers": {"Authorization": f"Bearer {self.token}"}, "timeout": 60, "trust_env": False}
        return httpx2.AsyncClient(base_url=f"{self.urls[name]}/api/v1", transport=RetryReads(), **defaults | options)

    async def leader(self):
        """Wait for a leader that has not been killed, and return its name."""

        async def live_leader():
            name = (await client.status()).leader
            return name in self.processes and name

        async with self.client() as client:
            return await until(live_leader)

    async def create_token(self, name, *roles):
        async with self.client() as client:
            return (await until(lambda: client.create_token(name, roles))).secret


@contextmanager
def web_cluster(directory, names="abc", settings=None):
    """Run a cluster. Enter this outside an event loop, such as in a fixture."""
    cluster = WebCluster(directory, names, settings or {})
    try:
        for name in names:
            cluster.start(name)
        until_sync(lambda: all(map(cluster.is_serving, names)), 180)
        cluster.token = trio.run(cluster.create_token, "test", "operator")
        yield cluster
    finally:
        for name in list(cluster.processes):
            cluster.kill(name)
