"""Responses that a scheduler with the right plugin never sends."""

import pytest

from graft.executors.context import ExecutorContext
from graft.executors.dask import Settings
from graft.executors.dask.executor import DaskExecutor
from graft.executors.interface import Unavailable


class FakeConnection:
    def __init__(self, response):
        self.response = response

    async def request(self, *_):
        return self.response

    def request_sync(self, *_):
        return self.response


@pytest.mark.parametrize("response", [None, "", {}, [1, {}], [1, [[{"state": "lost"}, ["g-0"]]]]])
async def test_a_malformed_response_is_not_an_empty_list(tmp_path, autojump_clock, response):
    settings = Settings(address="tcp://scheduler.invalid:8786")
    executor = DaskExecutor(FakeConnection(response), settings, ExecutorContext("dask", tmp_path))
    with pytest.raises(Unavailable, match="cannot parse"):
        await executor.watch("g", ["g-0"], 0)
    with pytest.raises(Unavailable, match="cannot parse"):
        await executor.reattach("g")
    with pytest.raises(Unavailable, match="cannot parse"):
        executor.default_store.names("g")
