"""Async runs start, wait and receive messages throughout a rolling upgrade, and move between old and new members."""

import json
import re
from collections import Counter
from itertools import count, groupby

import pytest
import trio

from graft import __version__
from graft.engine.commands import CLUSTER_VERSION
from tests.compatibility.releases import open_mixed_fleet
from tests.compatibility.test_rolling_upgrade import restart
from tests.support.forking import graft_command
from tests.support.waiting import until

FLOWS = """
import asyncio
import enum
from typing import NamedTuple

import graft
from graft import Retry, flow, signal, sleep, task


class Kind(enum.Flag):
    CREDIT = 1
    CHECKED = 2


class Entry(NamedTuple):
    amount: int
    kind: Kind
    tags: frozenset
    version: str


class Declined(Exception):
    def __init__(self, entry):
        super().__init__("declined")
        self.entry = entry


@task
def book(amount: int) -> Entry:
    return Entry(amount, Kind.CREDIT | Kind.CHECKED, frozenset({0, 8, 16, 104}), graft.__version__)


@task(retry=Retry(2, initial="1ms"))
def decline(entry: Entry):
    raise ExceptionGroup("declined", [Declined(entry)])


@task
def amount_of(entry: Entry, *context) -> int:
    assert entry.kind == Kind.CREDIT | Kind.CHECKED
    return entry.amount


@task(effect="once")
def record(number: int, ledger: str):
    with open(ledger, "a") as file:
        print(number, file=file)


async def process(amount):
    '''Make calls whose arguments depend on how values and exceptions are stored, and on the order of wake-ups.'''
    entry = await book(amount)
    try:
        await decline(entry)
    except* Declined as group:
        declined = group.exceptions[0].entry
    waiter = asyncio.create_task(asyncio.Event().wait())
    await asyncio.sleep(0)
    waiter.cancel()
    await asyncio.sleep(0)
    amounts = await asyncio.gather(
        amount_of(entry, waiter.cancelled(), list(entry.tags)), amount_of(declined._replace(amount=0))
    )
    return sum(amounts), entry.version


@flow
async def order(number: int, ledger: str, waits: bool = True) -> int:
    amount, _ = await process(number)
    with graft.move_on_after("20ms"):
        await signal("never")
    with graft.fail_after("1d"):
        paid = await signal("paid", returns=int) if waits else number
    await sleep("10ms")
    await record(number, ledger)
    return amount + paid


@flow
async def account(period: int, last: Entry | None = None) -> int:
    total = 0 if last is None else await amount_of(last)
    requests = graft.requests("balance")
    for _ in range(period):
        deposit = await signal("deposit")
        if deposit is None:
            return total
        amount, version = await process(deposit)
        total += amount
        graft.publish(total=total)
        await (await anext(requests)).reply([total, version])
    graft.restart(last=await book(total))
"""
PERIODS = {"restarting": 3, "lasting": 100_000}
"""The deposits between restarts of each account. One keeps its first history throughout."""


class Load:
    """Orders that start and finish, and two accounts that keep receiving signals and requests."""

    def __init__(self, fleet, client):
        self.fleet = fleet
        self.client = client
        self.ledger = fleet.base / "ledger"
        self.numbers = count(1)
        self.ordered = []
        self.rounds = Counter()
        self.totals = Counter()
        self.versions = {account: [] for account in PERIODS}
        self.is_stopping = False

    async def start_order(self):
        number = next(self.numbers)
        self.ordered.append(number)
        await self.client.start_flow("order", {"number": number, "ledger": str(self.ledger)}, run_id=f"order-{number}")
        return number

    async def finish_order(self, number):
        await self.client.signal(f"order-{number}", "paid", number)
        view = await self.client.wait(f"order-{number}")
        while view.waiting == "never: signal: never":  # This counts as needing input until its timeout ends it.
            view = await self.client.wait(f"order-{number}")
        assert view.outputs == {"result": 2 * number}, (view.error, view.waiting)

    async def keep_ordering(self):
        while not self.is_stopping:
            await self.finish_order(await self.start_order())
            self.rounds["orders"] += 1

    async def keep_depositing(self, account):
        while not self.is_stopping:
            amount = self.rounds[account] + 1
            self.totals[account] += amount
            await self.client.signal(account, "deposit", amount)
            total, version = await self.client.request(account, "balance")
            assert total == (await self.client.state(account))["total"] == self.totals[account]
            self.versions[account].append(version)
            self.rounds[account] += 1

    async def run_only_on(self, member):
        """Move all work to one member, and wait until every part of the load has made a whole round there."""
        others = set("abc") - {member}
        for other in others:
            await self.client.drain(other)
        goals = {part: self.rounds[part] + 2 for part in ("orders", *PERIODS)}
        await until(lambda: all(self.rounds[part] >= goal for part, goal in goals.items()), 180)
        for other in others:
            await self.client.drain(other, undo=True)

    async def call(self, program, *arguments):
        command = [*program, *arguments, *self.fleet.flags()]
        return (await trio.run_process(command, cwd=self.fleet.base / "project", capture_stdout=True)).stdout.decode()

    async def deploy(self, program):
        for flow in ("order", "account"):
            await self.call(program, "deploy", f"flows.py:{flow}")

    async def check_client(self, program):
        """Start the deployed flow by name from a command line, and read the run."""
        number = next(self.numbers)
        self.ordered.append(number)
        run = f"order-{number}"
        options = [f"--number={number}", f"--ledger={self.ledger}", "--no-waits", f"--id={run}"]
        assert json.loads(await self.call(program, "run", "order", *options)) == {"result": 2 * number}
        assert re.search(r"\bamount_of\b", await self.call(program, "show", run))


@pytest.mark.release
async def test_async_runs_continue_throughout_a_rolling_upgrade(previous, tmp_path):
    (tmp_path / "project").mkdir()
    (tmp_path / "project/flows.py").write_text(FLOWS)
    settings = {"engine.lease": "60s"}  # A stalled machine must not turn a `once` step uncertain.
    async with open_mixed_fleet(tmp_path, settings=settings) as fleet, fleet.client(patience_seconds=120) as client:
        for member in "abc":
            fleet.start(member, previous)
        await fleet.all_live()
        load = Load(fleet, client)
        await load.deploy(previous)
        for account, period in PERIODS.items():
            await client.start_flow("account", {"period": period}, run_id=account)
        waiting = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(load.keep_ordering)
            for account in PERIODS:
                nursery.start_soon(load.keep_depositing, account)

            # Upgrade `a`, roll it back, then upgrade everyone. Each version leads followers of the other.
            for member, program, leader in [("a", None, "a"), ("a", previous, "b"), *((id, None, "c") for id in "abc")]:
                await restart(fleet, client, member, program)
                await until(lambda leader=leader: client.transfer(leader))
                waiting += [await load.start_order(), await load.start_order()]
                await load.run_only_on(member)
                await load.run_only_on("c")
                await load.finish_order(waiting.pop())
            await load.check_client(previous)

            await load.call(graft_command(), "member", "finalize-upgrade")
            await load.deploy(graft_command())
            for member in "abc":
                await load.run_only_on(member)
            await load.check_client(previous)
            load.is_stopping = True

        for number in waiting:
            await load.finish_order(number)
        for account in PERIODS:
            await client.signal(account, "deposit", None)
            assert (await client.wait(account)).outputs == {"result": load.totals[account]}
            assert [version for version, _ in groupby(load.versions[account])].count(__version__) >= 4
        assert {status.cluster_version for status in (await fleet.settled()).values()} == {CLUSTER_VERSION}
        assert sorted(map(int, load.ledger.read_text().split())) == load.ordered
        assert not [member for member in "abc" if "Traceback" in fleet.log(member)]
