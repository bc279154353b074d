import pytest

from graft.executors.context import ExecutorContext
from graft.executors.slurm import Settings, open_executor
from graft.testing import ExecutorContract
from tests.executors.acceptance import Acceptance, Engine

pytestmark = pytest.mark.slow


class TestContract(ExecutorContract):
    @pytest.fixture
    def connect(self, slurm, tmp_path):
        settings = Settings(directory=str(tmp_path), poll_interval=0.1)
        return lambda: open_executor(settings, ExecutorContext("hpc", tmp_path))


class TestAcceptance(Acceptance):
    @pytest.fixture
    def engine(self, slurm, tmp_path):
        def dump():
            stored = (file.read_text(errors="replace") for file in slurm.directory.glob("state/hash.*/job.*/*"))
            return "\n".join([slurm.run("scontrol", "show", "job"), *stored])

        settings = {"type": "slurm", "directory": tmp_path / "shared", "poll_interval": 0.2, "store": None}
        return Engine(settings, {"PATH": slurm.path}, dump)
