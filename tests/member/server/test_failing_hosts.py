"""Runs that freeze or kill their worker host, and what happens to the other runs."""

import fcntl
import sys

import pytest

from graft.api.json_records import walk_steps
from graft.use_cases.flows.loading import compile_flow
from graft.worker import continuations
from graft.worker.failures import YIELD_VARIABLE
from graft.worker.hosts import pool
from graft.worker.hosts.flow_table import FlowTable
from tests.async_flows.test_predictions import count_predictions
from tests.member.server.harness import Field, lazy_hosts  # noqa: F401
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="reads counters in /proc")]

FLOWS = '''
import asyncio, ctypes, fcntl, os, pathlib, time
import graft

def hold_the_gil(directory):
    """Hold the GIL until the test unlocks a file."""
    with open(f"{directory}/lock") as file:
        while ctypes.PyDLL(None).flock(file.fileno(), fcntl.LOCK_EX):
            pass

async def wait_for(directory, name):
    while not os.path.exists(f"{directory}/{name}"):
        await asyncio.sleep(0.02)

@graft.task(effect="once")
async def pay(directory: str) -> str:
    pathlib.Path(directory, "paying").touch()
    await wait_for(directory, "paid")
    return "paid"

@graft.task
async def nothing() -> None: ...

@graft.task(retry=graft.Retry(max_lost=2))
async def crash() -> None:
    os.kill(os.getpid(), 9)

@graft.task
async def crash_twice(directory: str) -> None:
    with open(f"{directory}/crashes", "a") as file:
        file.write("x")
    if os.path.getsize(f"{directory}/crashes") <= 2:
        os.kill(os.getpid(), 9)

@graft.task
def hog(directory: str) -> None:
    while not os.path.exists(f"{directory}/computing"):
        time.sleep(0.01)
    hold_the_gil(directory)
    pathlib.Path(directory, "released").touch()

@graft.flow(hosts="HOSTS")
async def order(directory: str, fault: str = "") -> str:
    if fault == "freeze":
        await graft.sleep("1ms")
        hold_the_gil(directory)
    if fault == "continue":
        await nothing()
        await nothing()
    if fault in ("kill", "continue") and not os.path.exists(f"{directory}/killed"):
        pathlib.Path(directory, "killed").touch()
        os.kill(os.getpid(), 9)
    if fault == "repeat":
        await crash_twice(directory)
        await graft.signal("go")
    if fault in ("crash", "repeat"):
        await crash()
    if fault == "hog":
        hogging = asyncio.ensure_future(hog(directory))
        await nothing()
        pathlib.Path(directory, "computing").touch()
        while not os.path.exists(f"{directory}/released"):
            pass
        await hogging
    return fault or await pay(directory)
'''


class Shop:
    """A member with one host of each kind, and the flow."""

    def __init__(self, client, directory):
        self.client = client
        self.directory = directory
        self.source = directory / "flow"

    def compile(self, hosts):
        """Choose the hosts. Those of a flow that is not bundled are the general ones."""
        self.source.mkdir()
        (self.source / "shop.py").write_text(FLOWS.replace("HOSTS", "private" if hosts == "private" else "shared"))
        self.plan = compile_flow(str(self.source / "shop.py")).plan
        self.location = {"base" if hosts == "general" else "bundle": self.source}

    async def start(self, run_id, fault=""):
        params = {"directory": str(self.directory), "fault": fault}
        await self.client.start(self.plan, params, run_id=run_id, **self.location)

    async def start_payment(self):
        await self.start("good")
        await until((self.directory / "paying").exists)

    async def finish_payment(self):
        (self.directory / "paid").touch()
        assert await self.result("good") == "paid"

    async def result(self, run_id):
        view = await self.client.wait(run_id)
        assert view.status == "succeeded", view
        return view.outputs["result"]

    async def step(self, run_id, path, status="waiting"):
        """Wait until a run needs attention, and return one of its steps."""
        view = await self.client.wait(run_id)
        (step,) = (step for step in walk_steps(view.steps) if step.path == path)
        assert step.status == status, view
        return step

    async def losses(self, run_id):
        return [event.reason for event in await self.client.events(run_id) if event.reason.startswith("lost_member")]


@pytest.fixture
async def shop(tmp_path):
    field = Field(tmp_path, "a")
    settings = {"engine.lease": "600s", "resources.worker_processes": 1}
    async with field.open("a", ["a"], **settings), field.client() as client:
        yield Shop(client, tmp_path)


@pytest.fixture
def lock(tmp_path):
    with (tmp_path / "lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield file


def with_hosts(first, *others):
    return pytest.mark.parametrize("hosts", [first, *(pytest.param(h, marks=pytest.mark.release) for h in others)])


@with_hosts("shared", "general", "private")
@pytest.mark.release
async def test_a_flow_that_holds_the_gil_parks_and_no_task_is_harmed(shop, hosts, lock, monkeypatch, caplog):
    monkeypatch.setattr(pool, "REPORT_SECONDS", 0.6)
    find_frozen = FlowTable.find_frozen
    # The member's clock runs fast, so that no other activation has to beat a short limit.
    monkeypatch.setattr(FlowTable, "find_frozen", lambda table, pid, seconds: find_frozen(table, pid, seconds * 3600))
    monkeypatch.setenv(YIELD_VARIABLE, "3600")
    shop.compile(hosts)
    await shop.start_payment()
    await shop.start("bad", "freeze")
    error = (await shop.step("bad", "flow")).error
    assert error.title == "the flow ran for 3600 s without awaiting a step"
    assert error.detail.splitlines()[:2] == ["shop.py:46 in order", "shop.py:8 in hold_the_gil"]
    assert "has been unresponsive for 0.6 s, with steps of the run bad" in caplog.text
    assert "it was frozen by the flow of the run bad" in caplog.text
    await shop.finish_payment()
    lock.close()
    await shop.client.retry("bad")
    assert await shop.result("bad") == "freeze"


@pytest.mark.release
async def test_a_flow_is_not_blamed_for_a_task_that_holds_the_gil(shop, lock, monkeypatch, caplog):
    monkeypatch.setattr(pool, "REPORT_SECONDS", 0.6)
    find_frozen = FlowTable.find_frozen
    checks = []

    def find_overdue(table, pid, seconds):
        if (shop.directory / "computing").exists():
            checks.extend(table._read_rows())
            return find_frozen(table, pid, float("inf"))
        return None

    monkeypatch.setattr(FlowTable, "find_frozen", find_overdue)
    monkeypatch.setenv(YIELD_VARIABLE, "3600")
    shop.compile("private")
    await shop.start("r", "hog")
    await until(lambda: len(checks) > 20 and "has been unresponsive" in caplog.text)
    assert "its worker host has been unresponsive for" in (await shop.client.progress("r"))[0].text
    lock.close()
    assert await shop.result("r") == "hog"
    assert await shop.losses("r") == []


@pytest.mark.release
@with_hosts("general", "shared")
async def test_a_flow_that_kills_its_host_harms_no_task(shop, hosts, caplog):
    shop.compile(hosts)
    await shop.start_payment()
    await shop.start("bad", "kill")
    assert await shop.result("bad") == "kill"
    (loss,) = await shop.losses("bad")
    assert loss.startswith("lost_member: its worker host terminated: it was killed by SIGKILL")
    assert "bad: it was killed by SIGKILL" in caplog.text
    await shop.finish_payment()


@pytest.mark.release
@with_hosts("shared", "general")
async def test_a_task_that_kills_its_host_is_named(shop, hosts):
    shop.compile(hosts)
    await shop.start_payment()
    await shop.start("bad", "crash")
    killed = "its worker host terminated: it was killed by SIGKILL"
    step = await shop.step("bad", "crash")
    assert step.reason == f"gave up: it was lost 3 times; {killed}; no other run had a step in it"
    assert "memory" in step.error.detail
    assert (await shop.step("good", "pay", "uncertain")).reason.endswith(f"{killed}; it also ran steps of the run bad")


@pytest.mark.release
@pytest.mark.parametrize("hosts", ["shared", "general"])
async def test_later_steps_of_a_run_that_has_crashed_its_hosts_run_apart(shop, hosts):
    shop.compile(hosts)
    await shop.start("bad", "repeat")
    await shop.step("bad", "go")
    await shop.start_payment()
    await shop.client.signal("bad", "go")
    assert (await shop.step("bad", "crash")).reason.startswith("gave up")
    await shop.finish_payment()


@pytest.mark.release
@pytest.mark.parametrize("hosts", ["general", "shared"])
async def test_a_continuation_that_kills_its_host_keeps_the_result_of_its_call(shop, hosts, monkeypatch):
    monkeypatch.setattr(continuations, "HOLD_SECONDS", 3600)
    monkeypatch.setattr("graft.engine.driver.continuations.MAX_LAG_MS", 3_600_000)
    counts = count_predictions(monkeypatch)
    shop.compile(hosts)
    await shop.start("r", "continue")
    assert await shop.result("r") == "continue"
    assert (counts, await shop.losses("r")) == ({"whole": 1, "late": 1}, [])
