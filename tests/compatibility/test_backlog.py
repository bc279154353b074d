"""A data directory and a backup in which 0.4.0 has left a large backlog. BACKLOG_RUNS sets its size.

A fifth of the runs have begun, and wait for a signal or a child. The others wait for a worker or a concurrency key.
"""

import json
import shutil
import sys
from collections import Counter
from contextlib import closing

import pytest
import trio

from tests.apps.harness import kill_owner, owner_of
from tests.compatibility.async_histories import python_of
from tests.compatibility.releases import V0_4_0
from tests.support.backlogs import THIS_TREE, BacklogProject, backlog_size
from tests.support.waiting import until_sync

pytestmark = pytest.mark.release

TENTH = backlog_size(20_000) // 20 * 2
RUNS = 10 * TENTH

DRIVER = """
import asyncio, sys

import graft
from backlog_app import keyed, listener, order, parent

TENTH = int(sys.argv[2])
ALIASED = range(TENTH)
PARENTS = range(TENTH, 2 * TENTH, 2)

async def for_each(numbers, call):
    for start in range(0, len(numbers), 100):
        await asyncio.gather(*map(call, numbers[start : start + 100]))

async def begin():
    await for_each(ALIASED, lambda n: graft.astart(listener, {"n": n}, alias=f"a{n}"))
    await for_each(PARENTS, lambda n: graft.astart(parent, {"n": n}, id=f"r{n}"))

async def enqueue():
    await for_each(range(2 * TENTH, 3 * TENTH), lambda n: graft.astart(keyed, {"n": n}, id=f"r{n}"))
    await for_each(range(3 * TENTH, 10 * TENTH), lambda n: graft.astart(order, {"n": n}, id=f"r{n}"))

async def signal_child(n):
    await (await graft.aget_run(f"r{n + 1}")).signal("go")

async def signal():
    # If an alias was lost, this starts a second run.
    await for_each(ALIASED, lambda n: graft.asignal_with_start(listener, "go", None, params={"n": n}, alias=f"a{n}"))
    await for_each(PARENTS, signal_child)

asyncio.run(globals()[sys.argv[1]]())
"""


def list_runs(project, *filters, program=THIS_TREE):
    return [json.loads(line) for line in project.call(*program, "runs", "--all", "--json", *filters).splitlines()]


def identities(runs):
    return [(run["run"], run["name"], run["started_at"]) for run in runs]


@pytest.fixture(scope="module")
def written(program_of, tmp_path_factory):
    """The directory of a project of 0.4.0, and that release's list of its unfinished runs."""
    program = program_of(V0_4_0)
    with closing(BacklogProject(tmp_path_factory.mktemp("backlog"))) as project:
        worker = project.spawn_worker(program)
        until_sync(lambda: "working for" in project.read("workers.log"))
        project.call(*python_of(program), "-c", DRIVER, "begin", str(TENTH))
        trio.run(project.wait_for_effects, 2 * TENTH)
        worker.terminate()
        worker.wait()
        project.call(*python_of(program), "-c", DRIVER, "enqueue", str(TENTH))
        runs = list_runs(project, "--live", program=program)
        project.call(*program, "backup", "backup")
    assert len(runs) == RUNS
    return project.directory, runs


@pytest.mark.parametrize("source", ["directory", "backup"])
def test_a_backlog_of_an_old_release_opens_whole_and_drains(source, written, tmp_path):
    directory, runs = written
    shutil.copy(directory / "ledger", tmp_path)
    with closing(BacklogProject(tmp_path)) as project:
        if source == "directory":
            project.call("cp", "-a", directory / ".graft", project.data)
        else:
            project.call(*THIS_TREE, "restore", directory / "backup", project.data)
        assert identities(list_runs(project, "--live")) == identities(runs)

        project.spawn_worker(RELEASE="v2")
        until_sync(lambda: "working for" in project.read("workers.log"))
        if source == "backup":
            project.call(*THIS_TREE, "choose-keys", "old", "--all")
            project.call(*THIS_TREE, "unpause", "--reviewed")
        trio.run(project.wait_for_effects, 2 * RUNS - 2 * TENTH)
        until_sync(lambda: len(list_runs(project, "--live")) == 2 * TENTH)

        # The worker starts another daemon, which finds the remaining runs in their converted form.
        kill_owner(project.data)
        until_sync(lambda: owner_of(project.data))
        project.call(sys.executable, "-c", DRIVER, "signal", str(TENTH), RELEASE="v2")
        trio.run(project.wait_for_effects, 2 * RUNS)
        until_sync(lambda: not list_runs(project, "--live"))
        assert Counter(run["status"] for run in list_runs(project)) == {"succeeded": RUNS}
        assert project.effects() == {n: ["first", "second"] for n in range(RUNS)}
