"""Record runs that a release was killed in: `python -m tests.compatibility.killed_runs RELEASE`.

A log entry is a command, not its result. After a crash, the last results exist only as a *tail* of entries that the
stored state lacks. A release that applied them under other rules would forget finished steps, and run them again.

The archive in `fixtures/` has a project for each of `PROJECTS`, with its flow, its `ledger` of effects, and the data
directory `data/a` as SIGKILL left it. `order/backup` is a backup of that project, with the same effects behind it.

The release is not patched, so the length of a tail depends on timing. The recording is repeated until it is long
enough. A run stores the absolute directory of its flow, so the archive is always unpacked at `directory_of(release)`.
"""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import trio

from graft.engine.commands import AttemptSettled, SucceedAttempts
from graft.service.queries.history import iter_commands
from graft.storage.reader import open_reader
from tests.compatibility.make_fixture import pack
from tests.compatibility.releases import (
    RELEASES,
    V0_1_0_FORMAT_1,
    V0_5_0,
    check_out,
    claim_directory,
    open_mixed_fleet,
    releases_since,
    unpack_archive,
)
from tests.support.forking import graft_command
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, pause_sync, until

# The first attempt of `charge` times out. Its check finds no effect, so a second one follows.
ORDER = """
graft = 1
name = "order"

[nodes.charge]
run = "test -e tried || { touch tried; sleep 60; }; echo charge >> ledger"
effect = "once"
check = { run = "grep -q charge ledger" }
check_delay = "1s"
timeout = "3s"

[nodes.ship]
needs = ["charge"]
run = "echo ship >> ledger"
effect = "once"

[nodes.last]
needs = ["ship"]
run = "test -e stop || { touch stop; sleep 20; }"

[nodes.close]
needs = ["last"]
run = "echo close >> ledger"
effect = "once"
"""
# The pause lets the release store its state, so that the tail starts in the middle of the run.
BATCH = """
graft = 1
name = "batch"

[nodes.open]
run = "echo open >> ledger; sleep 1"

[nodes.send]
needs = ["open"]
for_each = "${ [1, 2, 3] }"
run = 'echo "send-$ITEM" >> ledger'
env = { ITEM = "${ item }" }
effect = "once"

[nodes.flaky]
needs = ["open"]
run = "echo try >> ledger; exit 7"
retry = { attempts = 2, initial = "1ms" }
catch = [{ on = ["exit.7"], to = "refund" }]

[nodes.refund]
run = "echo refund >> ledger"
effect = "once"

[nodes.last]
needs = ["send", "refund"]
join = "none_failed"
run = "test -e stop || { touch stop; sleep 20; }"

[nodes.close]
needs = ["last"]
run = "echo close >> ledger"
effect = "once"
"""
PROJECTS = {"order": ORDER, "batch": BATCH, "served": ORDER}
"""The flow of each project. A member has run that of `served`, and `graft run` the others."""
EFFECTS = {
    "order": ["charge", "close", "ship"],
    "batch": ["close", "open", "refund", "send-1", "send-2", "send-3", "try", "try"],
    "served": ["charge", "close", "ship"],
}
"""The sorted ledger of each finished run. Only `close` happens after the kill."""
RUN, DATA = "killed", "data/a"
TAIL_RESULTS = dict.fromkeys(RELEASES, 3) | {V0_1_0_FORMAT_1: 1}
"""The fewest results of attempts in a tail. In `ORDER`, they are those of the check, `charge` and `ship`.

The first release never leaves more than its last result in this flow.
"""
MAX_RECORDINGS = 30


def directory_of(release):
    return Path(f"/tmp/graft-killed-fixture-{release}")


def effects_in(project):
    return sorted((project / "ledger").read_text().split())


def count_unapplied_results(project):
    """Return the number of results that are only in the log. This reads a copy, since a reader migrates old formats."""
    with tempfile.TemporaryDirectory() as directory:
        copy = shutil.copytree(project / DATA, Path(directory, "data"), ignore=shutil.ignore_patterns("socket"))
        with closing(open_reader(copy)) as store:
            tail = [command for _, command in iter_commands(store, store.applied(), store.bounds().last)]
    batched = sum(len(command.successes) for command in tail if isinstance(command, SucceedAttempts))
    return batched + sum(isinstance(command, AttemptSettled) for command in tail)


async def finish_served(project, program=None):
    """Start the killed member with `program`, by default with this tree, and wait until its run has succeeded."""
    async with open_mixed_fleet(project, "a") as fleet:
        fleet.start("a", program)
        await fleet.all_live()
        await until(lambda: "close" in effects_in(project))
        command = [*(program or graft_command()), "runs", "--json", *fleet.flags()]

        async def has_succeeded():
            return json.loads((await trio.run_process(command, capture_stdout=True)).stdout)["status"] == "succeeded"

        await until(has_succeeded)


def wait_for_last_step(project):
    """Poll without the growing pauses of `until_sync`, in which the release would store its state."""
    deadline = time.monotonic() + DEFAULT_TIMEOUT_SECONDS
    while not (project / "stop").exists():
        assert time.monotonic() < deadline, "the run has not reached its last step"
        pause_sync(0.001)


@contextmanager
def killed_in_last_step(project, command):
    """Run a command until its last step has started, and kill it after the block."""
    with subprocess.Popen(command, cwd=project) as process:
        try:
            wait_for_last_step(project)
            yield
        finally:
            process.kill()


def kill_local_run(project, program):
    with killed_in_last_step(project, [*program, "run", "flow.toml", "--id", RUN, "--data", DATA]):
        pass


async def kill_member(project, program):
    async with open_mixed_fleet(project, "a") as fleet:
        fleet.start("a", program)
        await fleet.all_live()
        command = [*program, "run", "flow.toml", "--id", RUN, "--detach", *fleet.flags()]
        if b"--no-bundle" in (await trio.run_process([*program, "run", "--help"], capture_stdout=True)).stdout:
            command.append("--no-bundle")
        await trio.run_process(command, cwd=project)
        wait_for_last_step(project)
        fleet.kill("a")
    (project / "a.log").unlink()


def adapt_flow(flow, release):
    """Remove the keys that a release lacks. The first one has no checks, so it retries instead."""
    if release not in releases_since(V0_5_0):
        flow = re.sub("check_delay = .*\n", "", flow)
    if release == V0_1_0_FORMAT_1:
        flow = re.sub("effect = .*\n", "", flow)
        flow = re.sub("check = .*", 'retry = { attempts = 2, initial = "1ms" }', flow)
    return flow


def record_project(project, release, program):
    for _ in range(MAX_RECORDINGS):
        project.mkdir()
        (project / "ledger").touch()
        (project / "flow.toml").write_text(adapt_flow(PROJECTS[project.name], release))
        if project.name == "served":
            trio.run(kill_member, project, program)
        else:
            kill_local_run(project, program)
        results = count_unapplied_results(project)
        print(f"The tail of {project.name} has {results} results", flush=True)
        if results >= TAIL_RESULTS[release]:
            return
        shutil.rmtree(project)
    raise AssertionError(f"no tail of {project.name} was long enough: record it on an idle machine")


def record_backup(project, release, program):
    """Back up a copy of the data directory, so that the original keeps its tail."""
    copy = shutil.copytree(project / DATA, project / "copy", ignore=shutil.ignore_patterns("socket"))
    with ExitStack() as stack:
        if release == V0_1_0_FORMAT_1:  # It backs up only a running engine.
            (project / "stop").unlink()
            stack.enter_context(killed_in_last_step(project, [*program, "resume", RUN, "--data", copy]))
        subprocess.run([*program, "backup", "backup", "--data", copy], cwd=project, check=True)
    shutil.rmtree(copy)


def main(release):
    directory = directory_of(release)
    with tempfile.TemporaryDirectory() as code:
        program = check_out(release, Path(code))
        with claim_directory(directory):
            for name in PROJECTS:
                record_project(directory / name, release, program)
            record_backup(directory / "order", release, program)
            pack(f"{release}-killed", directory, PROJECTS)

        # The release itself must give the expected results.
        with claim_directory(directory):
            unpack_archive(f"{release}-killed", directory)
            for name in PROJECTS:
                if name == "served":
                    trio.run(finish_served, directory / name, program)
                else:
                    subprocess.run([*program, "resume", RUN, "--data", DATA], cwd=directory / name, check=True)
                assert effects_in(directory / name) == EFFECTS[name]


if __name__ == "__main__":
    main(*sys.argv[1:])
