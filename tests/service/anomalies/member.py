"""A standalone member whose clock and attempts are controlled by the test."""

import json

from graft.api.inspection import AssessmentQuery
from graft.api.starts import Start
from graft.engine.commands import CLUSTER_VERSION
from graft.engine.driver.environment import Capacity, MemberEnvironment
from graft.engine.driver.host import Host
from graft.plan import ErrorRecord
from graft.platform.system import SystemEntropy
from graft.raft.driver.bootstrap import Founding
from graft.service.local import LocalService
from graft.service.runs import Runs
from graft.storage.memory import MemoryStore
from graft.worker.assignment import Outcome
from tests.support.servers import plan_of
from tests.support.waiting import until

STEP = '[nodes.a]\nrun = "a"\n'


class ManualClock:
    seconds = 0

    def monotonic(self):
        return self.seconds

    boottime = monotonic

    def wall(self):
        return 1_800_000_000_000 + 1000 * self.seconds


class ManualWorker:
    def __init__(self):
        self.attempts = {}

    def start(self, assignment, settle):
        self.attempts[assignment.run_id, assignment.path] = assignment, settle

    def limit_slots(self, count):
        pass


class ScriptedMember:
    """A member whose methods apply to the latest run, `run_id`."""

    def __init__(self, base, nursery):
        self.base, self.nursery, self.clock, self.worker = base, nursery, ManualClock(), ManualWorker()
        environment = MemberEnvironment(Founding("a"), MemoryStore(), self.clock, SystemEntropy())
        self.host = Host(environment, Capacity((("*", 64),)), strict=True)
        self.runs = Runs(self.host)

    async def serve(self):
        await self.nursery.start(self.host.driver.run)
        await until(lambda: self.host.driver.leads)
        await self.host.driver.read_index()
        await self.host.driver.raise_version(CLUSTER_VERSION)
        await self.host.serve_standalone(self.worker)
        self.nursery.start_soon(self.host.lead)

    def plan(self, nodes):
        return plan_of(f'graft = 1\nname = "f"\n{nodes}', self.base)

    async def start(self, nodes=STEP):
        self.run_id = await self.runs.start_run(Start(self.plan(nodes), {}, self.base))
        return self.run_id

    async def elapse(self, path, seconds):
        """Wait for a step's attempt, and advance the clock."""
        await until(lambda: (self.run_id, path) in self.worker.attempts)
        self.clock.seconds += seconds

    async def finish(self, path, seconds, status="succeeded", *, value="", **options):
        await self.elapse(path, seconds)
        assignment, settle = self.worker.attempts.pop((self.run_id, path))
        result = (
            {"value": json.dumps(value).encode()} if status == "succeeded" else {"error": ErrorRecord("exit.1", "")}
        )
        settle(assignment, Outcome(status, **result, **options))
        await self.host.wait_recorded()

    async def run(self, nodes=STEP, seconds=None, *, times=1, **options):
        """Complete runs whose steps take the given seconds, one after the other."""
        for _ in range(times):
            await self.start(nodes)
            for path, duration in (seconds or {"a": 10}).items():
                await self.finish(path, duration, **options)
            await self.runs.wait_end(self.run_id)

    async def assess(self):
        return await LocalService(self.runs).inspect(AssessmentQuery(self.run_id))

    async def messages(self):
        return [anomaly.message for anomaly in (await self.assess()).anomalies]

    async def seconds_left(self):
        remaining = (await self.assess()).remaining_ms
        return None if remaining is None else remaining / 1000
