"""A cluster of the previous release is upgraded, or rolled back, one member at a time while runs keep arriving."""

import json
import re
from collections import Counter

import pytest
import trio

from graft.engine.commands import CLUSTER_VERSION, FLOOR_VERSION
from tests.compatibility.make_fixture import OUTPUTS
from tests.compatibility.releases import UNSUPPORTED, open_command_line, open_mixed_fleet, unpack_fixture
from tests.support.forking import graft_command
from tests.support.matrices import release_except
from tests.support.servers import plan_of
from tests.support.waiting import until

FLOW = """
graft = 1
name = "load"
params.number = { type = "int" }
params.ledger = { type = "string" }
params.hold = { type = "bool", default = false }

[nodes.multiples]
for_each = "${ [1, 2, 3] }"
exec = ["echo", "${ str(item * params.number) }"]
output = "json"

[nodes.gate]
when = "${ params.hold }"
wait = "signal"

[nodes.record]
needs = ["multiples", "gate"]
join = "none_failed"
run = 'echo "$NUMBER" >> "$LEDGER"'
env = { NUMBER = "${ params.number }", LEDGER = "${ params.ledger }" }
effect = "once"

[outputs]
total = "${ sum(multiples.out) }"
"""


class Load:
    """Numbered runs from this tree's client and from the previous release's command line."""

    def __init__(self, fleet, client, run_previous):
        self.fleet = fleet
        self.client = client
        self.run_previous = run_previous
        self.flow = fleet.base / "project/flow.toml"
        self.flow.parent.mkdir()
        self.flow.write_text(FLOW)
        self.plan, self.ledger = plan_of(FLOW), fleet.base / "ledger"
        self.started = self.finished = 0
        self.stopping = False

    async def start(self, hold=False):
        number = self.started = self.started + 1
        params = {"number": number, "ledger": str(self.ledger), "hold": hold}
        return number, await self.client.start(self.plan, params, base=str(self.flow.parent))

    async def keep_running(self):
        while not self.stopping:
            number, run = await self.start()
            assert (await self.client.wait(run)).outputs == {"total": 6 * number}
            self.finished += 1

    async def check_both_clients(self):
        goal = self.finished + 3
        number = self.started = self.started + 1
        arguments = ["run", self.flow, f"--number={number}", f"--ledger={self.ledger}", *self.fleet.flags()]
        assert json.loads(await self.run_previous(*arguments)) == {"total": 6 * number}
        await until(lambda: self.finished >= goal)


async def restart(fleet, client, member, program=None):
    """Restart a member with this tree or the previous release's `program`, and wait until it has registered."""
    version = CLUSTER_VERSION if program is None else FLOOR_VERSION
    assert await fleet.shut_down(member) == 0
    fleet.start(member, program)

    async def has_registered():
        view = next(view for view in await client.members() if view.id == member)
        return view.live and not view.draining and view.version == version

    await until(has_registered)


async def finalize_upgrade(*flags):
    await trio.run_process([*graft_command(), "member", "finalize-upgrade", *flags])


async def cluster_versions(fleet):
    """Return the versions that the members report, after comparing their state hashes."""
    return {status.cluster_version for status in (await fleet.settled()).values()}


# Each restart is a member, its release, and the next leader. Each release leads followers of the other.
UPGRADE = [("a", "new", "a"), ("b", "new", "c"), ("c", "new", "b")]
RESTARTS = {
    "finalized": [*UPGRADE, ("a", "old", "a"), ("a", "new", "c")],
    "rolled back": [*UPGRADE, ("a", "old", "a"), ("b", "old", "c"), ("c", "old", "b")],
}


@pytest.mark.slow
@pytest.mark.parametrize("ending", release_except(RESTARTS, in_ci=[0]))
async def test_no_run_is_lost_or_repeated_during_a_rolling_upgrade(ending, previous, tmp_path):
    programs = {"old": previous, "new": None}
    settings = {"engine.lease": "60s"}  # a stalled machine must not turn a `once` step uncertain
    async with (
        open_command_line(previous) as run_previous,
        open_mixed_fleet(tmp_path, settings=settings) as fleet,
        fleet.client(patience_seconds=60) as client,
    ):
        for member in "abc":
            fleet.start(member, previous)
        await fleet.all_live()
        assert {member.version for member in await client.members()} == {FLOOR_VERSION}
        load = Load(fleet, client, run_previous)
        _, spanning = await load.start(hold=True)
        for number, (member, release, leader) in enumerate(RESTARTS[ending], start=1):
            is_finalized = ending == "finalized" and number == len(RESTARTS[ending])
            load.stopping = False
            async with trio.open_nursery() as nursery:
                nursery.start_soon(load.keep_running)
                nursery.start_soon(load.keep_running)
                await restart(fleet, client, member, programs[release])
                await until(lambda leader=leader: client.transfer(leader))
                if is_finalized:
                    await until(client.raise_version)
                await load.check_both_clients()
                load.stopping = True
            assert await cluster_versions(fleet) == {CLUSTER_VERSION if is_finalized else FLOOR_VERSION}
        await client.signal(spanning, "gate")
        assert (await client.wait(spanning)).outputs == {"total": 6}
        await fleet.settled()
        assert Counter(map(int, load.ledger.read_text().split())) == Counter(range(1, load.started + 1))
        assert not [member for member in "abc" if "Traceback" in fleet.log(member)]


@pytest.mark.release
@pytest.mark.slow
async def test_a_cluster_that_was_never_finalized_works_after_the_step_that_it_is_told(previous, tmp_path):
    unpack_fixture(UNSUPPORTED, tmp_path)
    async with open_mixed_fleet(tmp_path) as fleet, fleet.client(patience_seconds=60) as client:
        for member in "abc":
            fleet.start(member, previous)
        await fleet.all_live()
        await until(lambda: client.transfer("b"))
        assert await cluster_versions(fleet) == {FLOOR_VERSION - 1}

        assert await fleet.shut_down("a") == 0
        fleet.start("a")
        step = await until(lambda: re.search("`graft member finalize-upgrade (.*?)`", fleet.log("a")))
        await finalize_upgrade(*step[1].split())
        await fleet.all_live()
        assert await cluster_versions(fleet) == {FLOOR_VERSION}

        for member in "bc":
            await restart(fleet, client, member)
        await finalize_upgrade(*fleet.flags())
        await client.retry("failed")
        for run in ("finished", "crashed", "failed"):
            assert (await client.wait(run)).outputs == OUTPUTS
        assert await cluster_versions(fleet) == {CLUSTER_VERSION}
        assert not [member for member in "abc" if "Traceback" in fleet.log(member)]
