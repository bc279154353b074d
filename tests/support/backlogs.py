"""The processes and the ledger of `backlog_app`, for the tests and the benchmark of large backlogs."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from graft.client import Start
from tests.apps.harness import Project
from tests.support.forking import forked, start_forked
from tests.support.terminals import environment
from tests.support.waiting import until

SIZE_VARIABLE = "BACKLOG_RUNS"
MAX_STEPS = 32
THIS_TREE = (sys.executable, "-m", "graft")


def backlog_size(default):
    return int(os.environ.get(SIZE_VARIABLE, default))


class BacklogProject(Project):
    """A directory with a copy of the app."""

    def __init__(self, directory):
        super().__init__(directory)
        directory.mkdir(parents=True, exist_ok=True)
        shutil.copy(Path(__file__).with_name("backlog_app.py"), directory)
        (directory / "ledger").touch()
        self._ledger = self._processes.enter_context((directory / "ledger").open("rb"))
        self._effect_count = 0

    def call(self, *command, **variables):
        """Run a command without a time limit, and return its output."""
        done = subprocess.run(
            forked(command), cwd=self.directory, env=environment(**variables), capture_output=True, text=True
        )
        assert done.returncode == 0, done.stderr[-4000:]
        return done.stdout

    def register(self, server):
        """Register the release `v1`, and leave it without a worker."""
        self.call(sys.executable, "-c", "from backlog_app import app\nwith app: pass", GRAFT_SERVER=server)

    def spawn_worker(self, program=THIS_TREE, options=(), **variables):
        """Start a worker, which logs to the file `workers.log`, and return its process."""
        command = [*program, "worker", "backlog_app:app", f"--max-steps={MAX_STEPS}", *options]
        with open(self.directory / "workers.log", "a") as log:
            process = start_forked(command, cwd=self.directory, env=environment(**variables), stderr=log)
        self._processes.enter_context(process)
        self._processes.callback(process.kill)
        return process

    def count_effects(self):
        self._effect_count += self._ledger.read().count(b"\n")
        return self._effect_count

    async def wait_for_effects(self, count):
        """Wait until the ledger has `count` lines, for as long as it keeps growing."""
        while (seen := self.count_effects()) < count:
            try:
                await until(lambda: self.count_effects() > seen)
            except AssertionError as error:
                error.add_note(f"stalled at {seen} of {count} effects\n{self.read('workers.log')[-2000:]}")
                raise

    def effects(self):
        """Return the effects of each run in their order, by its param `n`."""
        effects = {}
        for line in self.read("ledger").splitlines():
            n, effect = line.split()
            effects.setdefault(int(n), []).append(effect)
        return effects


async def starts_of(service, flow, numbers):
    """Return a lazy start for each number, which has the id `rN`."""
    content = (await service.deployment(flow)).content
    return (Start(content.plan, {"n": n}, content.base, f"r{n}") for n in numbers)


async def enqueue(client, flow, numbers):
    starts = await starts_of(client, flow, numbers)
    errors = [started.error async for started in client.start_many(starts) if started.error]
    assert not errors, errors[:3]
