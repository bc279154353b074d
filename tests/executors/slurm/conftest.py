import pytest

from tests.executors.slurm.servers import is_available, open_slurm
from tests.support.programs import report_missing


@pytest.fixture(scope="module")
def slurm_servers():
    if not is_available():
        report_missing("Slurm (which needs root)", "slurm")
    with open_slurm() as slurm:
        yield slurm


@pytest.fixture
def slurm(slurm_servers, monkeypatch):
    monkeypatch.setenv("PATH", slurm_servers.path)
    yield slurm_servers
    slurm_servers.cancel_all()
