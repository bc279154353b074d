"""The real first release as a client, a server and a member: calls work, or fail with an error that says why."""

import subprocess

import pytest
import trio

from graft import Client
from graft.api.starts import Start
from graft.errors import UsageError
from graft.transport.methods import METHODS
from tests.compatibility.releases import V0_1_0_FORMAT_1, open_mixed_fleet
from tests.support.servers import open_engine, open_services, plan_of
from tests.support.waiting import until

FLOW = """
graft = 1
name = "nap"
nodes.greet = { run = "echo hello >&2; echo 1", output = "json" }
nodes.items = { for_each = "${ [1, 2] }", value = "${ item }" }
nodes.nap = { needs = ["greet", "items"], sleep = "1h" }
"""
OLD_CLIENT = """
import sys, trio, graft
from graft.transport.proto import graft_pb2 as pb
async def main():
    async with graft.Client(sys.argv[1]) as client:
        steps = [await client.step("r", path) for path in ("greet", "items", "nap")]
        print(steps[0].out, steps[0].map_total, steps[1].map_total, steps[2].status, steps[2].out)
        await client.resume("r")
        await client.cancel("r", reason="not needed")
        async for _ in client.watch("r"):
            pass
        await client._call("Workflows", "Retry", pb.StepRequest(run_id="r"))
        try:
            await client.summary("r")
        except graft.errors.UsageError as error:
            print(error)
trio.run(main)
"""


@pytest.mark.parametrize(("old", "new"), [("Cancel", "Act"), ("Resume", "Act"), ("Retry", "Act"), ("GetStep", "Step")])
def test_an_adapter_needs_the_same_role_as_its_successor(old, new):
    adapter, successor = METHODS[f"Workflows/{old}"], METHODS[f"Workflows/{new}"]
    assert (adapter.callers, adapter.mutates) == (successor.callers, successor.mutates)


@pytest.mark.slow
async def test_an_old_client_uses_the_adapters_and_is_refused_a_conflicting_call(first, tmp_path):
    async with open_engine(tmp_path) as engine, open_services(engine) as address, Client(address) as client:
        await client.start(plan_of(FLOW), {}, run_id="r", base=str(tmp_path))
        await until(lambda: engine.step_result("r", "nap").status == "waiting")
        await client.pause("r")
        result = await trio.run_process([*first[:-2], "-c", OLD_CLIENT, address], capture_stdout=True)
        steps, refusal, *_ = result.stdout.decode().splitlines()
        assert steps == "b'1' None 2 waiting None"
        assert f"this client runs Graft release {V0_1_0_FORMAT_1}" in refusal
        assert (await client.summary("r")).generation == 2
        assert any("not needed" in event.reason for event in await client.events("r"))


@pytest.mark.slow
async def test_a_client_refuses_the_conflicting_replies_of_an_old_server(first, tmp_path):
    async with open_mixed_fleet(tmp_path, "a") as fleet, fleet.client() as client:
        fleet.start("a", first)
        await fleet.all_live()
        (tmp_path / "flow.toml").write_text(FLOW)
        run = [*first, "run", tmp_path, "--id=r", "--no-wait", *fleet.flags()]
        assert (await trio.run_process(run, check=False, stdout=subprocess.DEVNULL)).returncode == 3

        async def logs():
            return [line async for line in client.logs("r")]

        async def start_conflicting_run():
            start = Start(plan_of(FLOW.replace("1h", "2h")), {}, run_id="r")
            (result,) = [result async for result in client.start_many([start])]
            raise result.error

        for call in (
            client.list,
            logs,
            lambda: client.get("r"),
            lambda: client.summary("r"),
            lambda: client.cancel("r"),
            start_conflicting_run,
        ):
            with pytest.raises(UsageError, match=V0_1_0_FORMAT_1):
                await call()


@pytest.mark.slow
@pytest.mark.parametrize("old", ["a", "b"], ids=["old cluster", "old newcomer"])
async def test_a_member_cannot_join_across_the_releases(first, old, tmp_path):
    async with open_mixed_fleet(tmp_path, "a") as fleet, fleet.client("a") as client:
        await fleet.add("b")
        fleet.start("a", first if old == "a" else None)
        await fleet.all_live()
        fleet.start("b", first if old == "b" else None)
        await until(lambda: f"member {old} runs Graft release {V0_1_0_FORMAT_1}" in fleet.log("b"))
        assert [member.id for member in await client.members()] == ["a"]
        assert "Traceback" not in fleet.log("a") + fleet.log("b")


@pytest.mark.slow
async def test_a_member_upgraded_too_early_waits_for_the_others(first, tmp_path):
    async with open_mixed_fleet(tmp_path) as fleet:
        for member in "abc":
            fleet.start(member, first)
        await fleet.all_live()
        await fleet.settled()
        fleet.kill("b")
        fleet.start("b")
        await until(lambda: all(f"member {old} runs Graft release {V0_1_0_FORMAT_1}" in fleet.log("b") for old in "ac"))
        assert "joined the cluster" not in fleet.log("b").rpartition("listens on")[2]
        for member in "ac":
            fleet.kill(member)
            fleet.start(member)
        await fleet.all_live()
        await fleet.settled()
        assert "Traceback" not in fleet.log("b")
