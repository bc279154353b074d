"""Steady traffic for the workers of `traffic_app`, checked against a ledger that Graft does not write."""

import shutil
import subprocess
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from graft.api.run_query import RunQuery
from tests.apps.harness import Project
from tests.chaos.fleet import poll
from tests.support.backlogs import THIS_TREE
from tests.support.terminals import environment
from tests.support.waiting import pause, until

TASKS = ("short", "long", "once")
INTERVAL_SECONDS = 0.4  # between starts


class Traffic(Project):
    """A copy of the app, with its workers and runs on `fleet`."""

    def __init__(self, fleet, client):
        super().__init__(fleet.base / "app")
        self.directory.mkdir()
        shutil.copy(Path(__file__).with_name("traffic_app.py"), self.directory)
        self.workers = {}  # processes by name
        self.runs = 0
        self._fleet = fleet
        self._client = client

    def spawn_worker(self, name, addresses, program=THIS_TREE):
        variables = {"GRAFT_SERVER": ",".join(addresses)}
        if self._fleet.certificates is not None:
            files = self._fleet.certificates.clients["author"]
            variables["GRAFT_TLS_CA"] = str(files.authority)
            variables["GRAFT_TLS_CERT"] = str(files.certificate)
            variables["GRAFT_TLS_KEY"] = str(files.key)
        command = [*program, "worker", "traffic_app:app"]
        with open(self.directory / f"{name}.log", "a") as log:
            process = subprocess.Popen(command, cwd=self.directory, env=environment(**variables), stderr=log)
        self._processes.enter_context(process)
        self._processes.callback(process.kill)
        self._processes.callback(lambda: print(f"--- log of {name} ---\n{self.log(name)[-2000:]}"))
        self.workers[name] = process

    def log(self, name):
        return self.read(f"{name}.log")

    async def wait_for_workers(self):
        await until(lambda: all("working for" in self.log(name) for name in self.workers))

    async def start_run(self, held=""):
        """Start a run. If a task is to be `held` until `check`, wait for it to start."""
        n = self.runs
        self.runs += 1
        await self._client.start_flow("order", {"n": n, "held": held}, run_id=f"r{n}")
        if held:
            await until(lambda: f"\n{n} {held} started" in self.read("ledger"))

    @asynccontextmanager
    async def flowing(self):
        """Keep starting runs during the block."""
        stopped = trio.Event()

        async def start_runs():
            while not stopped.is_set():
                await self.start_run()
                await pause(INTERVAL_SECONDS)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(start_runs)
            yield
            stopped.set()

    async def wait_for_progress(self):
        """Wait until every worker has started another task."""
        offset = len(self.read("ledger"))
        lines = [f"started {worker.pid}\n" for worker in self.workers.values()]
        await until(lambda: all(line in self.read("ledger")[offset:] for line in lines))
        assert [event for event, count in self._events().items() if count > 1] == []

    async def check(self):
        """Check that every run succeeds without an operator, and that each of its tasks has run exactly once."""
        self.write("release", "")

        async def is_drained():
            return all([run.status == "succeeded" async for run in self._client.find(RunQuery())])

        try:
            await poll(is_drained)
        finally:
            assert list(await self._client.inbox()) == []
        runs = range(self.runs)
        for n in runs:
            assert (await self._client.get(f"r{n}")).outputs == {"result": [f"{task} {n}" for task in TASKS]}
        expected = [f"{n} {task} {event}" for n in runs for task in TASKS for event in ("started", "finished")]
        assert self._events() == Counter(expected)
        for name, worker in self.workers.items():
            assert worker.poll() is None
            assert "Traceback" not in self.log(name)
        assert [member for member in self._fleet.processes if "Traceback" in self._fleet.log(member)] == []
        await self._fleet.settled()
        print(f"{self.runs} runs, {self.runs * len(TASKS)} tasks, each run once")

    def _events(self):
        return Counter(line.rpartition(" ")[0] for line in self.read("ledger").splitlines())
