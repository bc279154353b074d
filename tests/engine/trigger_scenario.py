"""The scenarios of `golden/features/triggers.log` and `trigger_slots.log`."""

import pytest

from graft.service.triggers import files
from tests.support.triggers import ECHO, open_triggers


async def triggers(base):
    """Report a problem, fire on files and completions, stop a loop, update receipts, and leave an event pending."""
    async with open_triggers(base) as world:
        await world.deploy("file = 'in/*'\nsettle = '0s'\nwhen = 'int(trigger.name) > 0'")
        await world.deploy("flow = 'f'", name="g")
        await world.poll()
        (world.api.base / "in").mkdir()
        for name in ("0", "1", "x"):
            (world.api.base / "in" / name).touch()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(files, "EXPIRY_INTERVAL_SECONDS", 0)
            await world.poll()
            await world.texts()
            (world.api.base / "in/0").unlink()
            world.skip_days(patch, 40)
            await world.poll()
        for name in ("f", "h"):
            await world.deploy("flow = 'g'", name=name)
        await world.poll("g")
        await world.texts("g")


async def trigger_slots(base):
    """Fill slots from a stored run, fire, fire again after a retry, and remove an input."""
    flow = ECHO + "params.day = { default = 'mon' }"
    async with open_triggers(base) as world:
        await world.api.run(flow, "a", name="a")
        await world.deploy("flow = ['a', 'b']\nmatch = ['day']")
        await world.api.run(flow, "b", name="b")
        await world.poll()
        await world.texts()
        await world.engine.retry("a", "echo")
        await world.engine.wait("a")
        await world.poll()
        await world.texts()
        await world.service.remove(["b"])
