"""CPython's own tests of task groups, timeouts, locks and queues, each run as the body of a flow.

They are imported from the interpreter, whose distribution may have left them out.
"""

import asyncio
import contextlib
import importlib
import inspect
import unittest

import pytest

from graft import flow
from tests.async_flows.sites import eviction, local, steady_clock  # noqa: F401

# ruff: noqa: F811

pytestmark = pytest.mark.release
pytest.importorskip("test.test_asyncio.test_locks", reason="this Python was installed without its test suite")

MODULES = ("test_taskgroups", "test_timeouts", "test_locks", "test_queues")

DIFFERENCES = {
    "TimeoutTests.test_nested_timeouts": "Each timer is an event of its own, so only the first of two equal deadlines "
    "expires. The block is left in the same way.",
}
"""The tests that fail in a flow, each with the reason."""


def find_cases():
    cases = {}
    for module in MODULES:
        for suite in unittest.defaultTestLoader.loadTestsFromModule(
            importlib.import_module(f"test.test_asyncio.{module}")
        ):
            for case in suite:
                name = case.id().rpartition(".")[2]
                if inspect.iscoroutinefunction(getattr(case, name)):
                    cases[f"{type(case).__name__}.{name}"] = (type(case), name)
    return cases


CASES = find_cases()


@flow
async def cpython_test(name: str):
    """Do what `IsolatedAsyncioTestCase` does around a test, which includes cancelling the tasks that it leaves."""
    cls, method = CASES[name]
    case = cls(method)
    case.setUp()
    await case.asyncSetUp()
    with contextlib.suppress(unittest.SkipTest):
        await asyncio.create_task(getattr(case, method)())
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for other in others:
        other.cancel()
    await asyncio.gather(*others, return_exceptions=True)
    await asyncio.sleep(1)  # An evicted flow replays the whole test to get past this.


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("name", CASES)
async def test_asyncio_behaves_as_in_cpython(local, eviction, name):
    view = await local.end(await local.start(cpython_test, name=name))
    assert view.status == ("failed" if name in DIFFERENCES else "succeeded"), view.error
