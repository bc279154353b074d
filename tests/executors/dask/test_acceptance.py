"""Flows on Dask through the command line, with the default job stores."""

import json

import psutil
import pytest

from graft.api.exit_codes import FAILED, UNCERTAIN
from tests.executors.acceptance import CRASH_TEST, HELD, WITH_CHILD, Acceptance, Engine, WithProject, is_alive
from tests.executors.dask.servers import dask_cluster, kill
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

READER = """
from pathlib import Path

CONSTANT = Path("constant").read_text()

def read():
    with open("@HERE/calls", "a") as calls:
        calls.write("read ")
    return CONSTANT + Path("data").read_text()
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with dask_cluster(tmp_path_factory.mktemp("dask")) as cluster:
        cluster.start_scheduler()
        cluster.start_worker()
        yield cluster


@pytest.fixture
def engine(cluster):
    return Engine({"type": "dask", "address": cluster.address, "store": None}, dump=cluster.dump)


class TestExistingCluster(Acceptance):
    IN_CI = (CRASH_TEST,)

    def test_an_address_is_enough_and_processes_are_reused(self, project, cluster):
        project.write("import os\ndef pid(): return os.getpid()", "steps.py")
        project.write('outputs.pids = "${ a.out }"\nnodes.a = { for_each = "${ range(8) }", python = "steps:pid" }')
        outputs = project.graft("run", "flow.toml", "--executor", cluster.address.replace("tcp:", "dask:"))
        assert len(set(json.loads(outputs)["pids"])) <= 2

    @pytest.mark.parametrize("is_shared", [True, False])
    def test_a_cached_function_runs_again_when_a_file_that_it_used_changes(self, project, is_shared):
        project.configure(shared_filesystem=is_shared)
        project.write(READER, "steps.py")
        project.write(
            'outputs.a = "${ a.out }"\nnodes.a = { executor = "remote", python = "steps:read", cache = "1d" }'
        )
        for constant, data, call_count in [("1", "1", 1), ("1", "1", 1), ("1", "2", 2), ("2", "2", 3), ("2", "2", 3)]:
            project.write(constant, "constant")
            project.write(data, "data")
            assert json.loads(project.graft("run", "flow.toml")) == {"a": constant + data}
            assert len(project.calls()) == call_count

    def test_a_large_output_asks_for_a_store(self, project):
        project.configure(shared_filesystem=False)
        project.write("import os\ndef large(): return os.urandom(17 << 20)", "steps.py")
        project.write('nodes.a = { executor = "remote", python = "steps:large" }')
        project.graft("run", "flow.toml", "--id", "r", code=FAILED)
        assert "at most 16 MiB; set the executor's `store`" in project.show()[-1]["error"]["title"]

    def test_a_scheduler_restart_repeats_only_idempotent_steps(self, project, cluster):
        safe = '[nodes.safe]\nexecutor = "remote"\neffect = "idempotent"\nrun = "echo safe >> @HERE/calls; @HOLD"'
        with project.running(HELD + safe) as run:
            project.wait(run, lambda: len(project.calls()) == 2)
        kill(cluster.scheduler)
        cluster.start_scheduler()
        cluster.start_worker()
        project.release()
        project.graft("resume", "r", code=UNCERTAIN)
        assert {step["path"]: step["status"] for step in project.show()[1:]} == {
            "work": "uncertain",
            "safe": "succeeded",
        }
        assert sorted(project.calls()) == ["safe", "safe", "work"]

    def test_a_scheduler_restart_during_a_run_kills_the_job_and_does_not_repeat_it(self, project, cluster):
        project.configure(confirm_timeout="8s")
        with project.running(WITH_CHILD + 'effect = "once"') as run:
            kill(cluster.scheduler)
            cluster.start_scheduler()
            cluster.start_worker()
            project.finish(run, UNCERTAIN)
        until_sync(lambda: not any(map(is_alive, project.calls())))
        assert len(project.calls()) == 2

    def test_a_step_that_loses_its_worker_is_restarted(self, project, cluster):
        flow = '[nodes.work]\nexecutor = "remote"\nrun = "echo $$ >> @HERE/calls; @HOLD"'
        with project.running(flow) as run:
            ancestors = {process.pid for process in psutil.Process(int(project.calls()[0])).parents()}
            kill(next(process for process in cluster.processes if process.pid in ancestors))
            cluster.start_worker()
            project.wait(run, lambda: len(project.calls()) == 2)
            project.release()
            project.finish(run)
        assert "restarted after executor.preempted" in project.graft("explain", "r", "work")


class TestLocalCluster(WithProject):
    @pytest.fixture
    def engine(self):
        return Engine({"type": "dask", "store": None, "idle_timeout": "2s"})

    def test_a_job_survives_graft_and_its_outcome_survives_the_cluster(self, project):
        with project.running(HELD):
            (contact,) = project.directory.rglob("cluster.json")
        pid = json.loads(contact.read_text())["pid"]
        project.release()  # leaving the block has killed Graft
        until_sync(lambda: not is_alive(pid))
        assert json.loads(project.graft("resume", "r")) == {"answer": 42}
        assert project.calls() == ["work"]
