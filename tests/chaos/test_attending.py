"""The simulated operator unblocks an order in states that random faults reach only rarely."""

import math

import pytest

from tests.chaos.attending import Operator
from tests.chaos.checker import check_orders
from tests.chaos.fleet import open_fleet
from tests.chaos.flows import ORDER
from tests.chaos.load import SETTINGS, Load
from tests.support.waiting import until

# This addition to the workload's steps holds one execution for ever, once it has recorded a given event.
HOLD = """
record = Trace.record

def record_and_hold(self, what):
    record(self, what)
    _, step, member, _ = self._who.split()
    if (step, what) == ({step!r}, {event!r}) and not os.path.lexists({marker!r}):
        os.symlink(member, {marker!r})
        time.sleep(3600)

Trace.record = record_and_hold
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("members", "step", "event", "status"),
    [
        ("a", "ship/send", "did", "succeeded"),
        pytest.param("a", "ship/send", "began", "succeeded", marks=pytest.mark.release),
        pytest.param("abc", "charge", "began", "succeeded", marks=pytest.mark.release),
        pytest.param("abc", "ship/send", "did", "cancelled", marks=pytest.mark.release),
    ],
)
async def test_one_command_finishes_an_order_that_lost_a_once_step(tmp_path, members, step, event, status):
    """A sole member restarts, so its lease need not expire. One of three stays down, and so confirms nothing."""
    restarts = len(members) == 1
    settings = SETTINGS | {"lease": "10m" if restarts else "15s"}
    marker = tmp_path / "held"
    async with open_fleet(tmp_path, members, **settings) as fleet, fleet.client() as client:
        load = Load(fleet, tmp_path / "flows", rate=1, seed=1)
        steps = load.base / "chaossteps.py"
        steps.write_text(steps.read_text() + HOLD.format(step=step, event=event, marker=str(marker)))
        params = {"path": str(load.evidence_file), "seconds": 0.0, "shop": 0, "fails": False}
        await client.start(load.plans[ORDER], params, base=load.base, run_id="r")
        await until(marker.is_symlink)
        victim = marker.readlink().name
        fleet.kill(victim)
        if restarts:
            fleet.start(victim)
        await client.wait("r")

        operator = Operator(fleet, load.evidence_file, "r")
        with pytest.raises(AssertionError, match=f"(?s)did not finish.*{step}: uncertain.*last command: none"):
            await operator.finish(client, deadline=-math.inf)

        if status == "cancelled":
            await client.cancel("r")
        await operator.attend(await client.wait("r"))
        assert (await client.summary("r")).status == status, operator.last_command
        assert not list(check_orders(load.evidence(), {"r": status}, {"r": 0}))
