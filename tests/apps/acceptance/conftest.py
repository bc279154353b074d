from contextlib import closing

import pytest

from tests.apps.acceptance.harness import Ledger, Processes


@pytest.fixture
def ledger(tmp_path):
    return Ledger(tmp_path / "ledger")


@pytest.fixture
def processes(tmp_path, ledger):
    with closing(Processes(tmp_path, ledger)) as processes:
        yield processes
