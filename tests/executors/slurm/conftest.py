import os

import pytest

from tests.executors.slurm.servers import is_available, open_slurm


@pytest.fixture(scope="module")
def slurm_servers():
    if not is_available():
        report = pytest.fail if os.environ.get("GRAFT_TEST_SERVERS") == "required" else pytest.skip
        report("needs root and Slurm: run .ci/install-slurm")
    with open_slurm() as slurm:
        yield slurm


@pytest.fixture
def slurm(slurm_servers, monkeypatch):
    monkeypatch.setenv("PATH", slurm_servers.path)
    yield slurm_servers
    slurm_servers.cancel_all()
