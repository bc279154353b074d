"""A planned failover of real members under load, across an 80 ms link."""

import json
import re

import httpx2
import pytest
import trio

from graft.storage.blobs import BlobDirectory
from graft.storage.directory import FILES
from tests.chaos.regions import open_regions
from tests.support.forking import graft_command
from tests.support.servers import plan_of
from tests.support.waiting import until

SECONDS = 300
FLOW = """
graft = 1
name = "order"
params = { id = { type = "string" }, ledger = { type = "string" } }
[nodes.charge]
effect = "once"
run = "sh charge.sh"
env = { ID = "${ params.id }", LEDGER = "${ params.ledger }" }
output = "file"
output_path = "receipt"
[nodes.read]
run = 'cat "$RECEIPT"'
env = { RECEIPT = "${ charge.out }" }
[outputs]
id = "${ read.out }"
"""
CHARGE = """
echo "$ID $CHAOS_MEMBER" >> "$LEDGER"
while [ "$ID" = slow ] && ! grep -qv ' a$' "$LEDGER"; do sleep 0.2; done  # spans the switch
echo "$ID" > receipt
"""


class Orders:
    def __init__(self, base):
        self.code, self.ledger, self.ids = base / "code", base / "ledger", []
        self.code.mkdir()
        (self.code / "charge.sh").write_text(CHARGE)
        self.plan = plan_of(FLOW, self.code)

    async def start(self, client, id):
        await client.start(self.plan, {"id": id, "ledger": str(self.ledger)}, bundle=self.code, run_id=id)
        self.ids.append(id)
        return id

    async def load(self, client, stop):
        while not stop.is_set():
            await client.wait(await self.start(client, f"order-{len(self.ids)}"))

    def charges(self):
        return [line.split() for line in self.ledger.read_text().splitlines()]


async def cli(fleet, *words):
    command = [*graft_command(), *words, *fleet.flags()]
    return (await trio.run_process(command, capture_stdout=True)).stdout.decode()


def files(fleet, id):
    return set(BlobDirectory(fleet.processes[id].directory / FILES).hashes())


async def check_lag_is_reported(fleet, client):
    async def has_caught_up():
        standbys = [member for member in await client.members() if member.role == "standby"]
        return all(member.lag_seconds is not None and member.missing_files == 0 for member in standbys)

    await until(has_caught_up, SECONDS)
    assert re.search(r"standby +b in west: lag [\d.]+ s", await cli(fleet, "status"))
    address = re.search(r"serves HTTP on ([\d.]+:\d+)", fleet.log("a"))[1]
    async with httpx2.AsyncClient(trust_env=False, timeout=SECONDS) as http:

        async def has_metrics():
            page = (await http.get(f"http://{address}/metrics")).text
            return all(f'graft_standby_{name}{{peer="b"}}' in page for name in ("lag_seconds", "missing_files"))

        await until(has_metrics, SECONDS)


@pytest.mark.release
async def test_planned_failover_under_load_loses_and_repeats_nothing(tmp_path):
    orders, stop = Orders(tmp_path), trio.Event()
    settings = {"lease": "30s", "election_timeout": "3s", "observability.http_listen": "127.0.0.1:0"}
    async with open_regions(tmp_path, {"east": "a", "west": "bc"}, standby="west", **settings) as regions:
        fleet = regions.fleet
        await fleet.all_live(seconds=SECONDS)
        async with fleet.client("a", patience_seconds=SECONDS) as client, trio.open_nursery() as nursery:
            regions.stall("west")
            assert (await client.wait(await orders.start(client, "stalled"))).status == "succeeded"
            assert not files(fleet, "b")
            regions.heal()
            await until(lambda: files(fleet, "a") <= files(fleet, "b"), SECONDS)  # includes the bundle
            await check_lag_is_reported(fleet, client)

            await orders.start(client, "slow")
            nursery.start_soon(orders.load, client, stop)
            await until(lambda: len(orders.charges()) > 3, SECONDS)
            assert {member for _, member in orders.charges()} == {"a"}
            assert json.loads(await cli(fleet, "failover", "west", "--json"))["regions"] == ["west"]
            stop.set()

        regions.kill("east")
        async with fleet.client("b", "c", patience_seconds=SECONDS) as client:
            assert [member.role for member in await client.members()] == ["standby", "voter", "voter"]
            await orders.start(client, "after")
            assert [(await client.wait(id)).outputs for id in orders.ids] == [{"id": id} for id in orders.ids]
        assert sorted(id for id, _ in orders.charges()) == sorted(orders.ids)
        assert files(fleet, "a") <= files(fleet, "b") & files(fleet, "c")
