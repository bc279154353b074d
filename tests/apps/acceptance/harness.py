"""The engine, the ledger and the processes of an acceptance test."""

import json
import os
import secrets
import signal
import subprocess
from contextlib import asynccontextmanager, contextmanager

import httpx2
import trio

import graft
from graft.storage.lock import LOCK, read_lock_owner
from graft.storage.owner_socket import short_path
from tests.apps.harness import kill_owner, owner_of
from tests.chaos.fleet import free_port, open_fleet, poll
from tests.support.forking import start_forked
from tests.support.processes import kill_marked
from tests.support.terminals import environment

TIMEOUT_SECONDS = 300.0


async def eventually(condition):
    """Return the first true result of a function. It is called rarely, to leave the CPU to the processes under test."""

    async def check():
        result = condition()
        return await result if hasattr(result, "__await__") else result

    try:
        return await poll(check, TIMEOUT_SECONDS)
    except AssertionError as error:
        raise AssertionError(f"{condition} never held") from error


class Ledger:
    """The test's side of `shop/ledger.py`."""

    def __init__(self, directory):
        self.directory = directory
        self._entries = []
        self._offset = 0
        directory.mkdir()
        (directory / "entries").touch()

    def find(self, kind, **fields):
        """Return the matching entries, the oldest first."""
        with open(self.directory / "entries", "rb") as file:
            file.seek(self._offset)
            for line in file:
                if not line.endswith(b"\n"):
                    break  # It is still being written, and reading on would return its remainder as a line.
                self._entries.append(json.loads(line))
                self._offset += len(line)
        return [entry for entry in self._entries if entry["kind"] == kind and fields.items() <= entry.items()]

    @contextmanager
    def holding(self, run, point):
        """Stop a run when it reaches a point, until the block exits."""
        marker = self.directory / f"{run}.{point}"
        marker.touch()
        yield
        marker.unlink()

    async def holder(self, run):
        """Wait until a run is held, and return the pid of the process that holds it."""
        return (await eventually(lambda: self.find("held", run=run)))[-1]["pid"]


class LocalEngine:
    """A data directory, whose owner the app starts by itself."""

    def __init__(self, data):
        self.data = data

    async def variables(self):
        return {"GRAFT_DATA": str(self.data)}

    @asynccontextmanager
    async def client(self):
        with short_path(self.data) as path:
            async with graft.Client(f"unix:{path}") as client:
                yield client

    async def kill_leader(self):
        """Kill the owner of the directory, wait for its successor, and return the command of the former."""
        await eventually(lambda: owner_of(self.data))
        command = read_lock_owner(self.data / LOCK).command
        await trio.to_thread.run_sync(kill_owner, self.data)
        await eventually(lambda: owner_of(self.data))
        return command


class Cluster:
    """Three members with mutual TLS."""

    def __init__(self, fleet):
        self.fleet = fleet

    async def variables(self):
        """Return the variables of an author. It tries the leader first, so that killing that also detaches workers."""
        leader = await self.fleet.leader(TIMEOUT_SECONDS)
        members = sorted(self.fleet.processes.values(), key=lambda member: member.id != leader)
        files = self.fleet.certificates.clients["author"]
        return {
            "GRAFT_SERVER": ",".join(member.address for member in members),
            "GRAFT_TLS_CA": str(files.authority),
            "GRAFT_TLS_CERT": str(files.certificate),
            "GRAFT_TLS_KEY": str(files.key),
        }

    def client(self):
        return self.fleet.client()

    async def kill_leader(self):
        """Kill the leader, restart it once the others have declared it down, and return its id."""
        leader = await self.fleet.leader(TIMEOUT_SECONDS)
        self.fleet.kill(leader)

        async def is_down():
            async with self.fleet.client(*self.fleet.running) as client:
                return not any(member.live for member in await client.members() if member.id == leader)

        await eventually(is_down)
        self.fleet.start(leader)
        await self.fleet.all_live(seconds=TIMEOUT_SECONDS)
        return leader


@asynccontextmanager
async def open_engine(kind, directory):
    """Yield a `LocalEngine` or a `Cluster`."""
    if kind == "local":
        yield LocalEngine(directory / "data")
        return
    async with open_fleet(directory / "cluster") as fleet:
        yield Cluster(fleet)


class Processes:
    """The processes of the service. Closing kills them, with all that they have started."""

    def __init__(self, directory, ledger):
        self._directory = directory
        self._variables = {"SHOP_LEDGER": str(ledger.directory), "SHOP_TEST": secrets.token_hex(8)}
        self._children = []

    def start(self, name, command, variables, **options):
        """Start a process whose output goes to `NAME.log`."""
        with open(self._directory / f"{name}.log", "ab") as log:
            child = start_forked(
                command,
                env=environment(**self._variables, **variables),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                **options,
            )
        self._children.append(child)
        return child

    def close(self):
        kill_marked(self._variables["SHOP_TEST"])
        for child in self._children:
            child.kill()
            child.wait()


class Uvicorn:
    """A Uvicorn process that serves the shop. `python` must be able to import it in `directory`."""

    def __init__(self, processes, python, directory, variables):
        self.port = free_port()
        command = [python, "-m", "uvicorn", "shop.asgi:api", f"--port={self.port}", "--no-access-log"]
        self.child = processes.start("uvicorn", command, variables, cwd=directory)

    async def wait_ready(self):
        async def is_listening():
            assert self.child.poll() is None, "Uvicorn has exited: see uvicorn.log"
            try:
                stream = await trio.open_tcp_stream("127.0.0.1", self.port)
            except OSError:
                return False
            await stream.aclose()
            return True

        await eventually(is_listening)

    async def stop(self):
        os.kill(self.child.pid, signal.SIGTERM)
        await eventually(lambda: self.child.poll() is not None)


async def put(port, path, body=None):
    """Send a request, and return its status code, or None if the connection failed."""
    async with httpx2.AsyncClient(timeout=TIMEOUT_SECONDS, trust_env=False, verify=False) as client:
        try:
            response = await client.put(f"http://127.0.0.1:{port}{path}", json=body)
        except httpx2.TransportError:
            return None
    return response.status_code


async def read(engine, method, *arguments):
    """Call a method of a new client, until the engine responds."""

    async def call():
        async with engine.client() as client:
            return [await getattr(client, method)(*arguments)]

    return (await eventually(call))[0]


async def status_of(engine, run):
    return (await read(engine, "summary", run)).status


def check_result(view, count, ledger):
    """Check the result of an order against its params and the ledger."""
    run = view.run_id
    calls = {entry["call"] for entry in ledger.find("execution", run=run)}
    assert view.outputs["result"] == {
        "cents": 100 * count,
        "receipt": f"receipt of {run}",
        "parcels": [f"parcel 1 of {run}", f"parcel 2 of {run}"],
        "notes": [subject for subject in ("screen", "thank") if subject in calls],
    }, run
    assert [entry["cents"] for entry in ledger.find("payment", run=run)] == [100 * count], run
