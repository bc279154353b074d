"""In-process clusters that run the async flows of a test module, and the probes that its tasks report to.

Their clock skips idle time, like Trio's autojump, so a sleep is virtual.
"""

import math
from collections import defaultdict
from contextlib import asynccontextmanager

import pytest
import trio

from graft.api.json_records import walk_steps
from graft.api.starts import Start
from graft.api.validation import validate_values
from graft.engine.commands import CLUSTER_VERSION
from graft.engine.driver.orchestrator import Orchestrator
from graft.programs.dag_builder import inspection
from graft.statuses import FINAL
from graft.values import Decoder
from graft.worker.kinds import async_flows
from graft_dsl.compiler import compile_documents
from graft_dsl.python.builder import build_object
from tests.member.cluster.members import open_cluster
from tests.raft.driver.members import Clock
from tests.simulators.engine import invariants
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

EPOCH_MS = 1_800_000_000_000


class Probe:
    """What the tasks of a test have done, the gates that hold them, and values that its flows read illicitly."""

    def reset(self):
        self.calls, self.gates, self.values = [], defaultdict(trio.Event), {}

    def open(self, *gates):
        for gate in gates:
            self.gates[gate].set()


probe = Probe()


class Site:
    """One member or three. The state is checked after every command."""

    def __init__(self, cluster, base):
        self.cluster, self.base = cluster, base
        self.crashes_at = math.inf  # the number of commands of runs that are still applied before a crash

    @property
    def node(self):
        return self.cluster.running[0]

    @property
    def runs(self):
        return self.node.member.runs

    async def start(self, flow, run_id="r", **params):
        plan = compile_documents(build_object(flow, self.base, inspection()), self.base, allow_outside=True).plan
        params = validate_values(plan.root.params, params, "invalid params:", "param")
        return await self.runs.start_run(Start(plan, params, base=self.base, run_id=run_id))

    def view(self, run_id="r"):
        return self.runs.run_view(run_id)

    def steps(self, run_id="r"):
        return {step.path: step for step in walk_steps(self.view(run_id).steps)}

    def statuses(self, run_id="r"):
        return {path: step.status for path, step in self.steps(run_id).items()}

    async def reach(self, path, status="waiting", reason="", run_id="r"):
        """Wait until a step has a status, and return it."""

        def find():
            step = self.steps(run_id).get(path)
            return step is not None and step.status == status and step.reason.startswith(reason) and step

        return await until(lambda: find() or self._unfinished(run_id))

    def _unfinished(self, run_id):
        assert self.runs.status(run_id) not in FINAL, self.view(run_id).error
        return False

    async def end(self, run_id="r"):
        await until(lambda: self.runs.status(run_id) in FINAL, 120)
        return self.view(run_id)

    async def result(self, run_id="r"):
        view = await self.end(run_id)
        assert view.status == "succeeded", view.error
        return Decoder().decode(view.outputs["result"])

    async def run(self, flow, run_id="r", **params):
        return await self.result(await self.start(flow, run_id, **params))

    async def fail(self, flow, run_id="r", **params):
        view = await self.end(await self.start(flow, run_id, **params))
        assert view.status == "failed", view
        return view.error

    async def crash(self, downtime=0):
        """Kill every member, which also drops the coroutines, and start them again."""
        nodes = self.cluster.running
        for node in nodes:
            await node.kill()
        await trio.sleep(downtime)
        for node in nodes:
            await node.restart()
        await self.ready()

    async def quiet(self):
        """Wait until no attempt is in progress, so that a crash of a paused run repeats none."""
        states = [node.member.host.engine.state for node in self.cluster.running]
        await until(lambda: not any(step.member for state in states for step in state.steps.values()))

    async def ready(self):
        def is_ready(host):
            member = host.engine.state.members.get(host.member)
            is_registered = member is not None and member.incarnation == host.attempts.incarnation
            return is_registered and host.driver.version == CLUSTER_VERSION and not host.registration_is_stale

        await self.cluster.leader()
        await until(lambda: all(is_ready(node.member.host) for node in self.cluster.running))

    async def result_despite_crashes(self, commands, run_id="r"):
        """Kill the leader as soon as it has applied `commands()` more commands of runs, until the run ends."""

        def victim():
            return next((node for node in self.cluster.nodes.values() if node.scope.cancel_called), None)

        self.crashes_at = commands()
        while await until(lambda: victim() or self.runs.status(run_id) in FINAL, 120) and (node := victim()):
            await node.ended.wait()
            self.crashes_at = commands()
            await node.restart()
        self.crashes_at = math.inf
        await self.ready()
        return await self.end(run_id)


@asynccontextmanager
async def open_site(base, ids, monkeypatch, clock, *, checks=True, **settings):
    clock.skips_idle_time = True
    probe.reset()
    apply = Orchestrator.apply

    def checked_apply(self, index, command):
        applied = apply(self, index, command)
        if checks:
            invariants.check(self.engine.state)
        if self.time.leads and type(command).__name__ in ("AttemptSettled", "SucceedAttempts", "Decided", "TimersDue"):
            site.crashes_at -= getattr(command, "status", "") != "lost"
            if site.crashes_at == 0:
                next(node for node in site.cluster.running if node.member.host.engine is self.engine).crash()
        return applied

    replacements = (
        (Orchestrator, "apply", checked_apply),
        (Clock, "wall", lambda clock: EPOCH_MS + round(clock.monotonic() * 1000)),
        (Clock, "boottime", Clock.monotonic),
    )
    with monkeypatch.context() as patch:
        for owner, name, replacement in replacements:
            # A test's own patch is undone after the site has closed, which would bring the replacement back.
            monkeypatch.setattr(owner, name, getattr(owner, name))
            patch.setattr(owner, name, replacement)
        async with open_cluster(base, ids, files=base / "files", **settings) as cluster:
            site = Site(cluster, base)
            await site.ready()
            yield site
            await cluster.settled()


@pytest.fixture(params=["a", pytest.param("abc", marks=pytest.mark.release)], ids=["local", "three"])
async def site(request, tmp_path, monkeypatch, steady_clock):  # noqa: F811
    async with open_site(tmp_path, request.param, monkeypatch, steady_clock) as site:
        yield site


ALSO_IN_CI = pytest.mark.parametrize(
    "site", ["a", pytest.param("abc", marks=pytest.mark.slow)], ids=["local", "three"], indirect=True
)
"""Runs a test on three members in CI, and not only before a release."""


@pytest.fixture
async def local(tmp_path, monkeypatch, steady_clock):  # noqa: F811
    async with open_site(tmp_path, "a", monkeypatch, steady_clock) as site:
        yield site


@pytest.fixture(params=[False, True], ids=["cached", "evicted"])
def eviction(request, monkeypatch):
    """Run a test also with a replay at every activation."""
    if request.param:
        monkeypatch.setattr(async_flows, "MAX_CACHED", 0)
