import pytest

from graft.executors.context import ExecutorContext
from graft.executors.slurm import Settings, open_executor
from graft.exit_codes import FAILED
from graft.testing import ExecutorContract
from tests.executors.acceptance import CRASH_TEST, Acceptance, Engine

pytestmark = pytest.mark.slow


class TestContract(ExecutorContract):
    @pytest.fixture
    def connect(self, slurm, tmp_path):
        settings = Settings(directory=str(tmp_path), poll_interval=0.1)
        return lambda: open_executor(settings, ExecutorContext("hpc", tmp_path))


class TestAcceptance(Acceptance):
    IN_CI = (CRASH_TEST, "test_a_preempted_step_that_exits_cleanly_has_not_succeeded")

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
        run = "trap 'exit 0' TERM; echo started >> @HERE/calls; sleep 900 & wait"
        """
        with project.running(flow) as run:
            slurm.run("sbatch", "--partition=urgent", "--cpus-per-task=8", "--output=/dev/null", "--wrap=true")
            project.finish(run, FAILED)
        assert project.show()[1]["error"]["type"] == "executor.preempted"
