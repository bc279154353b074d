"""Deployed flows with triggers, in an engine that fires them only when a test polls."""

from contextlib import asynccontextmanager

from graft.api.deployments import Deploy
from graft.service.triggers.files import FileSource
from graft.service.triggers.firing import ActiveTrigger
from graft.service.triggers.polling import CompletionSource, poll
from tests.support.web_api import open_api

ECHO = """
params.text = { default = "" }
nodes.echo.value = "${ params.text }"
outputs.text = "${ echo.out }"
"""
ONE_AT_A_TIME = """
params.text = { default = "" }
concurrency = { limit = 1, when_full = "reject" }
nodes.nap.sleep = "1h"
"""


class Triggers:
    def __init__(self, api):
        self.api, self.service, self.engine, self.host = api, api.service, api.engine, api.engine.host
        self._sources = {}

    async def deploy(self, trigger, flow=ECHO, name="f"):
        compiled = self.api.compile(f"{flow}\n[[triggers]]\n{trigger}", name)
        await self.service.deploy(Deploy(compiled.plan, str(self.api.base), triggers=compiled.triggers))
        self._sources.pop(name, None)

    async def status(self, name="f"):
        [trigger] = (await self.service.deployment(name)).triggers
        return trigger

    async def poll(self, name="f"):
        if name not in self._sources:
            status = await self.status(name)
            trigger = ActiveTrigger(self.host, f"{name}:{status.name}")
            self._sources[name] = trigger, (FileSource if status.kind == "file" else CompletionSource)(trigger)
        return await poll(*self._sources[name])

    async def run_ids(self, name="f"):
        return [run.run_id for run in reversed(await self.service.list(name=name))]

    async def texts(self, name="f"):
        """Wait for the flow's runs, and return what they echoed, oldest first."""
        return [(await self.engine.wait(run_id)).outputs["text"] for run_id in await self.run_ids(name)]

    async def remove_runs(self):
        await self.texts()
        await self.service.remove(await self.run_ids())

    def skip_days(self, monkeypatch, days):
        stamp = self.host.stamp
        monkeypatch.setattr(self.host, "stamp", lambda: stamp() | {"wall": stamp()["wall"] + days * 86_400_000})


@asynccontextmanager
async def open_triggers(directory):
    async with open_api(directory) as api:
        yield Triggers(api)
