"""A real Dask scheduler and workers on loopback, started as a user would."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager

from tests.chaos.fleet import free_port
from tests.support.waiting import until_sync

LOOPBACK = ("--host", "127.0.0.1", "--no-dashboard", "--dashboard-address", "127.0.0.1:0")
# With `sys.modules["graft"] = None` instead, Python 3.15 cannot format the error, and Dask drops the connection.
HIDE_GRAFT = """
import sys

class Hider:
    def find_spec(name, path, target=None):
        if name == "graft":
            raise ModuleNotFoundError("No module named 'graft'", name=name)

sys.meta_path.insert(0, Hider)
"""


class Cluster:
    def __init__(self, directory, variables):
        self.directory = directory
        self.variables = variables
        self.processes = []
        self.address = f"tcp://127.0.0.1:{free_port()}"
        self.log = directory / "dask.log"

    def _start(self, role, *arguments, has_graft=True):
        hide = "" if has_graft else HIDE_GRAFT
        program = f"{hide}from distributed.cli.dask_{role} import main; main()"
        with self.log.open("ab") as log:
            command = [sys.executable, "-c", program, *LOOPBACK, *map(str, arguments)]
            environment = os.environ | self.variables
            self.processes.append(
                subprocess.Popen(command, cwd=self.directory, env=environment, stdout=log, stderr=log)
            )
        return self.processes[-1]

    def start_scheduler(self, *arguments, **options):
        """Start a scheduler, on the same port as the previous one."""
        file = self.directory / "scheduler.json"
        file.unlink(missing_ok=True)
        port = self.address.rpartition(":")[2]
        self.scheduler = self._start("scheduler", "--port", port, "--scheduler-file", file, *arguments, **options)
        until_sync(lambda: file.exists() and file.read_text().endswith("\n}"))
        self.address = json.loads(file.read_text())["address"]

    def start_worker(self, *arguments, threads=2, **options):
        def registered():
            return self.log.read_text().count("Registered to:")

        before = registered()
        arguments = ("--no-nanny", "--nthreads", threads, "--local-directory", self.directory, *arguments)
        worker = self._start("worker", self.address, *arguments, **options)
        until_sync(lambda: registered() > before)
        return worker

    def expire_workers(self):
        """Shorten the heartbeat timeout only now, and wait until the scheduler has removed every worker."""
        program = (
            "import asyncio, sys, distributed\n"
            "async def expire(dask_scheduler):\n"
            "    dask_scheduler.worker_ttl = 1\n"
            "    while dask_scheduler.workers:\n"
            "        await dask_scheduler.check_worker_ttl()\n"
            "        await asyncio.sleep(0.1)\n"
            "with distributed.Client(sys.argv[1]) as client:\n"
            "    client.run_on_scheduler(expire)"
        )
        subprocess.run([sys.executable, "-c", program, self.address], check=True)

    def dump(self):
        """Return the logs, and the state from which the dashboard is rendered."""
        program = (
            "import sys, distributed\n"
            "with distributed.Client(sys.argv[1]) as client:\n"
            "    print(client.sync(client.scheduler.dump_state, exclude=()))"
        )
        return subprocess.check_output([sys.executable, "-c", program, self.address], text=True) + self.log.read_text()


def kill(process):
    process.kill()
    process.wait()


@contextmanager
def dask_cluster(directory, **variables):
    cluster = Cluster(directory, variables)
    try:
        yield cluster
    finally:
        for process in reversed(cluster.processes):
            process.terminate()
            try:
                process.wait(10)
            except subprocess.TimeoutExpired:
                kill(process)
