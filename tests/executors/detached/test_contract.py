"""The contract suite, run against the example plug-in."""

from contextlib import nullcontext

import pytest

from graft.testing import ExecutorContract
from tests.support.plugins import EXAMPLE


@pytest.fixture
def executor(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLE)
    from graft_detached import DetachedExecutor

    return DetachedExecutor(tmp_path, grace_seconds=0.2)


class TestDetached(ExecutorContract):
    @pytest.fixture
    def connect(self, executor):
        return lambda: nullcontext(executor)
