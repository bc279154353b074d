"""Scripted workers of an app, for tests of what operators see. They replace a member's own worker."""

from graft.engine.commands import RegisterPlan, RegisterRelease
from graft.engine.driver.environment import AttachedWorker
from graft.engine.records import ReleaseFlow
from graft.namespaces import qualify
from graft.plan import ErrorRecord, encode
from graft.plan.apps import slot_kind
from graft.worker.assignment import Outcome
from graft_dsl import compile_text
from tests.support.waiting import until

MAX_STEPS = 4


def order_plan(options=""):
    return compile_text(f"graft = 1\nname = 'order'\n[nodes.pay]\nrun = 'true'\n{options}").plan


class FakeWorkers:
    """The workers on one member. An attempt runs until the test ends it."""

    def __init__(self, runs, host):
        self._runs = runs
        self._host = host
        self._workers = {}
        self._attempts = {}
        host.attached_workers = lambda: list(self._workers.values())
        host.serve(self)

    async def connect(self, release, plan=None, *, app="shop", namespace="default", is_candidate=False):
        host = self._host
        plan = self._runs.confine(plan or order_plan(), namespace)
        await self._runs.prepare_namespace(namespace)
        registered = await host.submitter.request(RegisterPlan(encode(plan), **host.stamp()))
        flows = (ReleaseFlow(registered.result),)
        command = RegisterRelease(qualify(namespace, app), release, flows, is_candidate=is_candidate, **host.stamp())
        assert (await host.submitter.request(command)).refused is None
        now = self._runs.wall_time()
        self._workers[release] = AttachedWorker(namespace, app, release, "web", 7, "ann", now, 0, MAX_STEPS, False)
        await self._advertise()

    async def leave(self, release):
        del self._workers[release]
        await self._advertise()

    async def _advertise(self):
        self._host.orchestrator.app_slots = tuple(
            (slot_kind(qualify(worker.namespace, worker.app), worker.release, is_function=is_function), MAX_STEPS)
            for worker in self._workers.values()
            for is_function in (False, True)
        )
        await self._host.submitter.request(self._host.registration())

    async def end(self, run_id, status="succeeded", error_type="", title=""):
        """End the next attempt of a run."""
        await until(lambda: run_id in self._attempts)
        assignment, settle = self._attempts.pop(run_id)
        error = ErrorRecord(error_type, title) if error_type else None
        settle(assignment, Outcome(status, b"null" if status == "succeeded" else None, error))

    # The interface of a member's worker

    def start(self, assignment, settle):
        self._attempts[assignment.run_id] = (assignment, settle)

    def cancel(self, key, token):
        pass

    def limit_slots(self, count):
        pass

    def progress(self, run_no):
        return ()
