"""A forced failover of real members under load, to a standby that lags across an 80 ms link."""

import json

import pytest
import trio

from graft.storage.blobs import BlobDirectory
from graft.storage.directory import FILES
from tests.chaos.fleet import NAME
from tests.chaos.regions import open_regions
from tests.support.forking import graft_command
from tests.support.servers import plan_of
from tests.support.waiting import until

SECONDS = 300
FLOW = """
graft = 1
name = "order"
params.id = { type = "string" }
params.wait = { type = "int" }
[nodes.gate]
run = "while [ ! -e open ]; do sleep 0.2; done"
[nodes.charge]
needs = ["gate"]
for_each = [0, 1, 2, 3]
max_parallel = 1
effect = "once"
run = 'echo "$ID" >> ledger; while [ $WAIT$CHAOS_MEMBER = 0a ]; do sleep 0.2; done'
env = { ID = "${ params.id }-${ item }", WAIT = "${ params.wait - item }" }
check.run = 'grep -qx "$ID" ledger'
check_delay = "0s"
check.env = { ID = "${ params.id }-${ item }" }
"""
UNCHECKED = """
graft = 1
name = "unchecked"
nodes.gate.run = 'while [ $CHAOS_MEMBER = a ]; do sleep 0.2; done'
nodes.charge = { needs = ["gate"], for_each = [0, 1], effect = "once", run = "true" }
"""


async def cli(*words, code=0):
    command = [*graft_command(), *words]
    result = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    assert result.returncode == code, result.stderr.decode()
    return result.stdout.decode()


async def offline(fleet, id, *words, code=0):
    """Run `graft failover west` with the settings of a member."""
    certs, process = fleet.base / "certs", fleet.processes[id]
    files = {"ca_file": "ca.crt", "cert_file": f"{id}.crt", "key_file": f"{id}.key"}
    settings = process.settings | {f"security.{key}": certs / name for key, name in files.items()}
    flags = [f"--set={key}={value}" for key, value in (settings | {"node_id": id, "service_name": NAME}).items()]
    return await cli("failover", "west", *words, "--data", str(process.directory), *flags, code=code)


async def assert_fenced(fleet, id):
    assert await fleet.wait_for_exit(id, SECONDS) == 2
    assert f"{id} is fenced" in fleet.tail(id, 3)


@pytest.mark.release
async def test_forced_failover_under_load_repeats_no_effect(tmp_path):
    code, ids = tmp_path / "code", ["r0", "r1", "r2", "r3", "r4"]
    code.mkdir()
    ledger, plan = code / "ledger", plan_of(FLOW, code)
    ledger.touch()
    layout = {"east": "a", "west": "bc"}
    async with open_regions(tmp_path, layout, standby="west", lease="30s", election_timeout="3s") as regions:
        fleet = regions.fleet
        await fleet.all_live(seconds=SECONDS)
        async with fleet.client("b", patience_seconds=SECONDS) as client:
            for wait, id in enumerate(ids):
                await client.start(plan, {"id": id, "wait": wait}, base=code, run_id=id)
            await client.start(plan_of(UNCHECKED, code), {}, base=code, run_id="unchecked")
        await fleet.shut_down("b", SECONDS)  # c receives entries that b lacks
        (code / "open").touch()
        await until(lambda: len(ledger.read_text().split()) > 3, SECONDS)
        regions.stall("west")
        await until(lambda: len(ledger.read_text().split()) == 14, SECONDS)  # each run has got to a different item
        regions.kill("east")
        regions.heal(drop=True)

        async def has_no_leader():
            return (status := await fleet.status("c")) and not status.leader

        await until(has_no_leader, SECONDS)
        assert "may be lost" in await offline(fleet, "b", "--force", code=2)
        report = json.loads(await offline(fleet, "b", "--force", "--primary-stopped", "--json"))
        assert (report["live_runs"], report["other_members"]) == (6, ["a", "c"])
        fleet.start("b")
        await assert_fenced(fleet, "c")
        async with fleet.client(patience_seconds=SECONDS) as client:
            assert [(await client.wait(id)).status for id in ids] == ["succeeded"] * len(ids)
            assert (await client.wait("unchecked")).status == "running"
            await cli("resolve", "unchecked", "--did-not", "--remaining", *fleet.flags())
            assert "resumed" in await cli("failover", "--resume", *fleet.flags())

            regions.start("east")  # the whole old quorum
            await assert_fenced(fleet, "a")
            assert fleet.log("a").count("joined the cluster") == 1

            blobs = BlobDirectory(fleet.processes["c"].directory / FILES)
            blobs.put([b"only on c"])
            archive = json.loads(await offline(fleet, "c", "--rejoin", "--json"))["archive"]
            assert "unchecked" in await cli("runs", "--data", archive)
            assert blobs.hashes()
            fleet.start("c")

            async def has_two_voters():
                return [member.role for member in await client.members()] == ["voter", "voter"]

            await until(has_two_voters, SECONDS)
        regions.kill("west")
        regions.start("east")
        await assert_fenced(fleet, "a")
    assert sorted(ledger.read_text().split()) == [f"{id}-{item}" for id in ids for item in range(4)]
