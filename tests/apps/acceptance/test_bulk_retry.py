"""One command retries many failed tasks on three real members, beside a backlog and while new work continues.

FAILED_RUNS and BACKLOG_RUNS set the numbers of failed and of waiting tasks. `pytest -s` prints the times.
"""

import os
import statistics
from collections import Counter
from contextlib import closing
from functools import partial
from itertools import count

import pytest
import trio

from graft.api.run_query import RunQuery
from tests.chaos.fleet import cpu_seconds, open_fleet, poll
from tests.support.backlogs import THIS_TREE, BacklogProject, backlog_size, enqueue
from tests.support.waiting import pause

pytestmark = [pytest.mark.release, pytest.mark.exclusive]

FAILED = int(os.environ.get("FAILED_RUNS", "10000"))
WAITING = backlog_size(10_000)
PROBE_SECONDS = 0.1

APP = """
import os

import graft

app = graft.App("backlog", release="v1")


@app.task(queue="crm")
def sync(n: int) -> None:
    with open("ledger", "a") as ledger:
        ledger.write(f"{n} sync\\n")
    # Every tenth task fails again, most of them while the command is running.
    if n % 10 == 0 or not os.path.exists("fixed"):
        raise KeyError("e_mail")


@app.task(queue="unserved")
def export(n: int) -> None:
    pass


@app.task(queue="crm")
def probe(n: int) -> None:
    pass
"""


async def run_new_work(client, latencies):
    """Run one new task after another in the queue of the retries, and record how long each takes."""
    for n in count(FAILED + WAITING):
        started_at = trio.current_time()
        await enqueue(client, "probe", [n])
        assert (await client.wait(f"r{n}")).status == "succeeded"
        latencies.append(trio.current_time() - started_at)
        await pause(PROBE_SECONDS)


async def test_each_failed_task_is_retried_once_while_new_work_continues(tmp_path):
    with closing(BacklogProject(tmp_path / "app")) as project:
        project.write("backlog_app.py", APP)
        async with open_fleet(tmp_path, plaintext=True) as fleet, fleet.client() as client:
            leader = await fleet.leader()
            term = (await poll(lambda: fleet.status(leader))).term
            server = ",".join(process.address for process in fleet.processes.values())
            project.register(server)
            project.spawn_worker(options=["--queue=crm"], GRAFT_SERVER=server)

            async def only_the_backlog_is_left():
                return (await client.status()).live_runs == WAITING

            await enqueue(client, "sync", range(FAILED))
            await enqueue(client, "export", range(FAILED, FAILED + WAITING))
            await project.wait_for_effects(FAILED)
            await poll(only_the_backlog_is_left)

            project.write("fixed", "")
            latencies = []
            cpu_before = cpu_seconds(fleet.pid(leader))
            command = (*THIS_TREE, "retry", "--queue=crm", "--error-type=python.KeyError", "--yes", "--json")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_new_work, client, latencies)
                started_at = trio.current_time()
                output = await trio.to_thread.run_sync(partial(project.call, *command, GRAFT_SERVER=server))
                seconds = trio.current_time() - started_at
                nursery.cancel_scope.cancel()
            await project.wait_for_effects(2 * FAILED)
            await poll(only_the_backlog_is_left)
            leader_ms = 1000 * (cpu_seconds(fleet.pid(leader)) - cpu_before) / FAILED

            assert output.count('"retried"') == FAILED
            assert project.effects() == {n: ["sync", "sync"] for n in range(FAILED)}
            outcomes = Counter([(run.status, run.generation) async for run in client.find(RunQuery(name="sync"))])
            failed_again = len(range(0, FAILED, 10))
            assert outcomes == {("failed", 2): failed_again, ("succeeded", 2): FAILED - failed_again}
            assert (await poll(lambda: fleet.status(leader))).term == term
            print(
                f"retried {FAILED} tasks beside {WAITING} waiting ones in {seconds:.1f} s; {len(latencies)} new tasks "
                f"took {statistics.median(latencies):.2f} s (median) and at most {max(latencies):.2f} s; "
                f"the leader used {leader_ms:.1f} ms of CPU for each retry, including all other work"
            )
            # New work has not waited for the command to end.
            assert len(latencies) > FAILED // 1000
