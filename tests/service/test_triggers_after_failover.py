"""Triggers pause at a forced failover, and the runs of events that predate it are suspect."""

import os

import pytest

from graft.engine.commands import ForceFailover, ResumeFirings
from graft.engine.suspects import PAUSED, is_suspect
from graft.errors import RunConflict
from graft.service.triggers.firing import ActiveTrigger, Event
from tests.support.triggers import open_triggers

FILES = "file = 'in/*'\nsettle = '0s'"


async def test_only_events_from_before_the_failover_start_suspect_runs(tmp_path):
    async with open_triggers(tmp_path) as world:
        host, inbox = world.host, world.api.base / "in"
        inbox.mkdir()
        await world.deploy(FILES)
        await world.deploy("flow = 'f'", name="g")
        await host.propose(ForceFailover(**host.stamp()))
        for name, offset in (("before", -60), ("after", 60)):
            (inbox / name).touch()
            os.utime(inbox / name, (0, host.engine.state.meta.failover_at / 1000 + offset))
        await world.deploy(f"{FILES}\nwhen = 'trigger.size == 0'")
        assert (await world.poll(), (await world.status()).problem) == (0, PAUSED)
        with pytest.raises(RunConflict, match=r"a restore or forced failover.*graft failover --resume"):
            await ActiveTrigger(host, min(host.engine.state.triggers)).fire(Event("delivery", "", {}))

        await host.propose(ResumeFirings(**host.stamp()))
        for flow in "fg":
            assert await world.poll(flow) == 2
            await world.texts(flow)
            runs = map(host.view.run_by_id, await world.run_ids(flow))
            assert [is_suspect(host.engine.state, run) for run in runs] == [True, False]
