import pytest

from graft.api.exit_codes import FAILED, UNCERTAIN
from graft.executors.context import ExecutorContext
from graft.executors.slurm import Settings, open_executor
from graft.testing import ExecutorContract
from tests.executors.acceptance import CRASH_TEST, HELD, Acceptance, Engine

pytestmark = pytest.mark.slow


class TestContract(ExecutorContract):
    @pytest.fixture
    def connect(self, slurm, tmp_path):
        settings = Settings(directory=str(tmp_path), poll_interval=0.1)
        return lambda: open_executor(settings, ExecutorContext("hpc", tmp_path))


class TestAcceptance(Acceptance):
    IN_CI = (
        CRASH_TEST,
        "test_a_preempted_step_that_exits_cleanly_has_not_succeeded",
        "test_a_once_job_that_is_cancelled_while_pending_did_not_run",
    )

    @pytest.fixture
    def engine(self, slurm, tmp_path):
        def dump():
            stored = (file.read_text(errors="replace") for file in slurm.directory.glob("state/hash.*/job.*/*"))
            return "\n".join([slurm.run("scontrol", "show", "job"), *stored])

        settings = {"type": "slurm", "directory": tmp_path / "shared", "poll_interval": 0.2, "store": None}
        return Engine(settings, {"PATH": slurm.path}, dump)

    def test_a_preempted_step_that_exits_cleanly_has_not_succeeded(self, project, slurm):
        flow = """
        [nodes.train]
        executor = "remote"
        retry = { attempts = 1 }
        run = "trap 'exit 0' TERM; echo started >> @HERE/calls; sleep 900 & wait"
        """
        with project.running(flow) as run:
            slurm.run("sbatch", "--partition=urgent", "--cpus-per-task=8", "--output=/dev/null", "--wrap=true")
            project.finish(run, FAILED)
        assert project.show()[1]["error"]["type"] == "executor.preempted"

    @pytest.mark.release
    def test_a_once_job_that_is_cancelled_while_pending_did_not_run(self, project, slurm):
        project.configure(partition="closed")
        project.write(HELD)
        with project.start("run", "flow.toml", "--id", "r") as run:
            project.wait(run, lambda: slurm.run("squeue", "--noheader"))
            slurm.cancel_all()
            project.finish(run, FAILED)
        error = project.show()[1]["error"]
        assert (error["type"], error["title"]) == ("executor.failed", "the job never started: Slurm reports CANCELLED")

    @pytest.mark.parametrize("effect", ["idempotent", "once"])
    def test_a_step_on_a_failed_node_is_restarted_unless_it_is_once(self, project, slurm, effect):
        project.configure(confirm_timeout="5s")
        with project.running(HELD.replace("once", effect)) as run:
            first = slurm.run("squeue", "--noheader", "--format=%i")
            with slurm.fault("squeue", f"""real "$@" | sed 's/|{first}|RUNNING/|{first}|NODE_FAIL/'; exit"""):
                if effect == "once":
                    project.finish(run, UNCERTAIN)
                else:
                    project.wait(run, lambda: len(project.calls()) == 2)
                    project.release()
                    project.finish(run)
        assert len(project.calls()) == (1 if effect == "once" else 2)
