import pytest

from graft.executors.context import ExecutorContext
from graft.executors.slurm import Settings, open_executor
from graft.testing import ExecutorContract

pytestmark = pytest.mark.slow


class TestContract(ExecutorContract):
    @pytest.fixture
    def connect(self, slurm, tmp_path):
        settings = Settings(directory=str(tmp_path), poll_interval=0.1)
        return lambda: open_executor(settings, ExecutorContext("hpc", tmp_path))
