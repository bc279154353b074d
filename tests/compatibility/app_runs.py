"""Run the app in `app_project/` with any mix of releases.

`python -m tests.compatibility.app_runs RELEASE` records a release's data directory in `fixtures/`. It has waiting,
failed and started runs, a run that no worker has seen, and aliases with buffered signals and requests.
"""

import json
import shutil
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from tests.apps.harness import Project, kill_owner
from tests.compatibility.async_histories import python_of
from tests.compatibility.make_fixture import pack
from tests.compatibility.releases import check_out
from tests.support.terminals import environment
from tests.support.waiting import until_sync

OUTCOMES = {
    "mug": 700,
    "cup": "python.ValueError",
    "gold": 0,
    "checked": "found",
    "child": 700,
    "parent": [4, 700, 1],
    "fragile": "repaired",
    "quick": 1,
    "@cart": ["a", "b", "c"],
    "@stock": ["rejected", 2, 0],
    "chunks": ["confirmed"],
}
EFFECTS = [
    *(f"pay-{item}" for item in ("cup", "mug", "pen", "vase")),
    "put-back-cup",
    *(f"reserve-{item}" for item in ("cup", "gold", "mug", "pen")),
    "transfer",
]


class AppProject(Project):
    """A copy of an app and its `driver.py`. A `program` is the result of `check_out`, or None for this tree."""

    def __init__(self, directory, source, app):
        super().__init__(directory)
        self.app = app
        shutil.copytree(Path(__file__).with_name(source), directory, dirs_exist_ok=True)

    def spawn(self, command, **variables):
        """Start a process, whose standard error is appended to the file `errors`."""
        with open(self.directory / "errors", "a") as errors:
            process = subprocess.Popen(command, cwd=self.directory, env=environment(**variables), stderr=errors)
        self._processes.enter_context(process)
        self._processes.callback(process.kill)
        return process

    def released_worker(self, program, **variables):
        """Start the worker of a release, and return its process once it has registered."""
        worker = self.spawn([*program, "worker", self.app], **variables)
        until_sync(lambda: "working for" in self.read("errors") or worker.poll() is not None)
        assert worker.poll() is None, self.read("errors")
        return worker

    def call(self, *command, **variables):
        return subprocess.check_output(command, cwd=self.directory, env=environment(**variables))

    def drive(self, program, *commands, **variables):
        return json.loads(self.call(*python_of(program), "driver.py", *commands, **variables) or "null")


class Shop(AppProject):
    def __init__(self, directory):
        super().__init__(directory, "app_project", "shop:app")

    def effects(self):
        return sorted(self.read("ledger").split()[::2])

    def versions(self):
        """Return the versions of Graft that have caused effects."""
        return set(self.read("ledger").split()[1::2])


def main(release):
    with tempfile.TemporaryDirectory() as directory, closing(Shop(Path(directory, "shop"))) as shop:
        program = check_out(release, Path(directory, "code"))
        worker = shop.released_worker(program)
        shop.drive(program, "start")
        worker.terminate()
        worker.wait()
        shop.drive(program, "enqueue")
        kill_owner(shop.data)
        pack(f"{release}-app", shop.directory, [".graft", "ledger"])

        # The release itself must give the expected results.
        shop.write("errors", "")
        shop.released_worker(program)
        results = (shop.drive(program, "finish"), shop.effects())
        assert results == (OUTCOMES, EFFECTS), results


if __name__ == "__main__":
    main(*sys.argv[1:])
