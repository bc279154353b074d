"""One seed: backlogs under rates, while an operator pauses work and changes rates, and processes stall or die."""

from __future__ import annotations

import logging
import math
from pathlib import Path
from random import Random
from typing import Final

import trio
from attrs import evolve

from graft.api import operations
from graft.api.deployed_flows import deployed_start
from graft.api.deployments import Deploy
from graft.errors import GraftError
from graft.service.local import LocalService
from tests.promises.ledger import ENDED, Ledger
from tests.promises.virtual_time import EPOCH_MS, now, run_in_virtual_time
from tests.promises.world import World, open_world
from tests.rates import flows
from tests.rates.oracle import Job, Oracle, RateSpan, Span

FLOWS: Final = {
    "deliver": Job("deliver"),
    "alert": Job("alert", is_rejectable=True),
    "dag_step": Job("dag_step"),
    "async_step": Job("async_step", needs_function=True),
    "dag_run": Job("dag_run", counts_runs=True),
    "async_run": Job("async_run", counts_runs=True),
    "sub_flow": Job("async_run", counts_runs=True, needs_function=True),
}
"""The job of each flow. A sub-flow shares its key with the runs of the flow that it calls."""

DECLARED_IN_PLANS: Final = ("deliver", "dag_step", "dag_run")  # so that a release can change their rates
CUSTOMERS: Final = ("acme", "globex")
FIRST_RATE: Final = 2.0
RATES_PER_MINUTE: Final = (30, 60, 120, 300)
ACTIONS: Final = 7
SLOTS: Final = 100  # so many that only rates hold work back
ATTACH_SECONDS: Final = 1.0
RECONNECT_SECONDS: Final = 12.0  # more than a worker's backoff after an outage
RECOVERY_SECONDS: Final = 35.0  # until the steps of a lost worker have been placed again
MAX_CALM_SECONDS: Final = 600.0


class History:
    """The generator of a seed's actions. Faults follow each other, and last while the backlogs drain."""

    def __init__(self, world: World, oracle: Oracle) -> None:
        self._world = world
        self._oracle = oracle
        self._rng = world.rng
        self._flows = self._rng.sample(list(FLOWS), self._rng.randint(2, 3))
        self._release = 1
        for job in FLOWS.values():
            for customer in CUSTOMERS:
                oracle.rates[f"{job.key}:{customer}"] = [RateSpan(FIRST_RATE, Span(-math.inf, math.inf))]

    @property
    def _service(self) -> LocalService:
        assert self._world.server is not None, "the server is down"
        return self._world.server.service

    async def run(self) -> None:
        faults = [
            self._pause_run,
            self._pause_queue,
            self._stall_worker,
            self._stall_member,
            self._kill_server,
            self._lose_workers,
            self._change_rate,
        ]
        # Each seed has only some kinds of fault, since one kind can excuse what another would show.
        faults = self._rng.sample(faults, self._rng.choice((1, 2, 2, 4)))
        await self._start_workers()
        for _ in range(ACTIONS):
            await self._enqueue_backlog()
            await trio.sleep(self._rng.choice((0, 0.3, 1)))
            await self._rng.choice(faults)()
        await self._wait_until_finished()

    def _note(self, text: str) -> None:
        self._world.ledger.note(text)

    async def _start_workers(self) -> None:
        for _ in range(self._rng.randint(1, 2)):
            self._world.start_worker(f"r{self._release}", max_steps=SLOTS)
        await trio.sleep(ATTACH_SECONDS)

    async def _wait_until_finished(self) -> None:
        give_up_at = now() + MAX_CALM_SECONDS
        for run_id, job in self._oracle.jobs.items():
            while job.accepted_at < math.inf and (summary := await self._service.summary(run_id)).status not in ENDED:
                assert now() < give_up_at, f"{run_id} does not finish"
                await trio.sleep(2)
            if job.accepted_at < math.inf and not job.is_rejectable:
                assert summary.status == "succeeded", f"{run_id} has ended as {summary.status}"
            if job.key.startswith("dag_run"):
                job.starts.append((summary.started_at - EPOCH_MS) / 1000)

    # Callers and operators

    async def _enqueue_backlog(self, queue: str = "default") -> None:
        flow = "deliver" if queue != "default" else self._rng.choice(self._flows)
        customer = self._rng.choice(CUSTOMERS)
        for _ in range(self._rng.choice((2, 6, 10))):
            await self._enqueue(flow, customer, queue)

    async def _enqueue(self, flow: str, customer: str, queue: str = "default") -> None:
        rng = self._rng
        run_id = f"{flow}-{len(self._oracle.jobs)}"
        key = f"{FLOWS[flow].key}:{customer}"
        job = self._oracle.jobs[run_id] = evolve(FLOWS[flow], key=key, queue=queue, starts=[], failed_at={}, pauses=[])
        params = {
            "customer": customer,
            "job": run_id,
            "failures": rng.choice((0, 0, 1, 3)),
            "seconds": rng.choice((0, 2)),
        }
        start = await deployed_start(self._service, flow, params, run_id)
        await self._service.submit_start(start if queue == "default" else evolve(start, queue=queue))
        job.accepted_at = now()
        self._note(f"{run_id} is enqueued in {queue}: {params}")

    async def _pause_run(self) -> None:
        waiting = [(run_id, job) for run_id, job in self._oracle.jobs.items() if not job.starts][:3]
        start = now()
        paused = []
        for run_id, job in waiting:
            try:
                await self._service.submit(operations.Pause(run_id))
            except GraftError:
                continue  # It has finished.
            paused.append((run_id, job))
            self._note(f"{run_id} is paused")
        await self._enqueue_backlog()
        await trio.sleep(self._rng.choice((2, 5)))
        for run_id, job in paused:
            if (await self._service.summary(run_id)).paused:
                await self._service.submit(operations.Unpause(run_id))
            # The pause also suspends a backoff.
            job.pauses.append(Span(start, now() + 1))
        self._note("the runs are resumed")

    async def _pause_queue(self) -> None:
        start = now()
        await self._service.pause_queue("bulk", app="hooks", force=True)
        self._note("the queue bulk is paused")
        await self._enqueue_backlog("bulk")
        for customer in CUSTOMERS * 2:
            await self._enqueue("deliver", customer)
        await trio.sleep(self._rng.choice((2, 5)))
        await self._service.resume_queue("bulk", app="hooks")
        self._note("the queue bulk is resumed")
        self._oracle.queue_pauses["bulk"].append(Span(start, now()))

    async def _change_rate(self) -> None:
        """Roll out a release with another rate. The first request for a key then changes that of its backlog."""
        world = self._world
        per_minute = self._rng.choice(RATES_PER_MINUTE)
        self._note(f"a release has the rate {per_minute}/m")
        start = now()
        old_workers = [worker for worker in world.workers if worker.is_serving]
        world.offer = evolve(world.offer, flows=tuple(_with_rate(flow, per_minute) for flow in world.offer.flows))
        self._release += 1
        await self._start_workers()
        for worker in old_workers:
            world.nursery.start_soon(worker.drain, 5)
        for flow in DECLARED_IN_PLANS:
            for customer in CUSTOMERS:
                await self._enqueue(flow, customer)
                *earlier, (rate, span) = self._oracle.rates[f"{flow}:{customer}"]
                earlier.append(RateSpan(rate, span._replace(end=now() + ATTACH_SECONDS)))
                self._oracle.rates[f"{flow}:{customer}"] = [*earlier, RateSpan(per_minute / 60, Span(start, math.inf))]
        await trio.sleep(self._rng.choice((2, 6)))

    # Faults

    async def _stall_worker(self) -> None:
        workers = [worker for worker in self._world.workers if worker.is_serving]
        worker = self._rng.choice(workers)
        seconds = self._rng.choice((2, 4, 4, 20))
        self._note(f"{worker.life.name} stalls for {seconds} s")
        start = now()
        worker.blocked = ("up", "down")
        await trio.sleep(seconds)
        worker.blocked = ()
        # A stream notices within a second that it is open again. After a long stall, the worker has to reconnect.
        await trio.sleep(1.2 if seconds < 5 else RECONNECT_SECONDS)
        self._oracle.stalls.append(Span(start, now()))
        self._oracle.stuck_functions.append(Span(start, now() + (0 if seconds < 5 else RECOVERY_SECONDS)))
        # The worker cannot report the failure of an attempt that was running, so the retry has to wait.
        for job in self._oracle.jobs.values():
            if any(job.starts[number - 1] <= start <= time for number, time in job.failed_at.items()):
                job.pauses.append(Span(start, now()))
        if len(workers) == 1:
            self._oracle.outages.append(Span(start, now()))

    async def _stall_member(self) -> None:
        """Let the member receive its attempts late and together, as a follower does after a stall."""
        assert self._world.server is not None, "the server is down"
        host = self._world.server.host
        self._note("the member stalls")
        start = now()
        host.attempts.may_start = lambda: False
        await trio.sleep(self._rng.choice((2, 6)))
        host.attempts.may_start = lambda: True
        host.start_held()
        await trio.sleep(1)
        self._oracle.stalls.append(Span(start, now()))
        self._oracle.outages.append(Span(start, now()))

    async def _kill_server(self) -> None:
        start = now()
        await self._world.interrupt_server(self._rng.choice((0.2, 3)))
        await trio.sleep(RECONNECT_SECONDS)
        self._oracle.outages.append(Span(start, now()))
        self._oracle.stuck_functions.append(Span(start, now() + RECOVERY_SECONDS))
        self._lose_unfinished_attempts(start)

    async def _lose_workers(self) -> None:
        start = now()
        self._note("all workers are killed")
        for worker in self._world.workers:
            worker.kill()
        await trio.sleep(0.5)
        await self._enqueue_backlog()
        await trio.sleep(self._rng.choice((1, 5)))
        await self._start_workers()
        self._oracle.outages.append(Span(start, now()))
        self._oracle.stuck_functions.append(Span(start, now() + RECOVERY_SECONDS))
        self._lose_unfinished_attempts(start)

    def _lose_unfinished_attempts(self, time: float) -> None:
        """Excuse the jobs that may have had an attempt at a crash, until its grace period has passed."""
        for job in self._oracle.jobs.values():
            if not job.counts_runs and job.accepted_at <= time:
                job.pauses.append(Span(time, time + RECOVERY_SECONDS))


def _with_rate(flow: Deploy, per_minute: int) -> Deploy:
    def changed[T](owner: T) -> T:
        policy = owner.concurrency
        return owner if policy is None else evolve(owner, concurrency=evolve(policy, rate=(per_minute, 60_000)))

    if flow.plan.name not in DECLARED_IN_PLANS:
        return flow
    blocks = (evolve(changed(block), nodes=tuple(map(changed, block.nodes))) for block in flow.plan.blocks)
    return evolve(flow, plan=evolve(flow.plan, blocks=tuple(blocks)))


def check_seed(seed: int, directory: Path) -> Oracle:
    """Run a seed in the empty `directory`. Raises AssertionError, with the history in a note."""
    flows.jobs.clear()
    oracle = Oracle(flows.jobs)
    ledger = Ledger()

    async def main() -> None:
        async with open_world(flows.app, ledger, Random(seed), directory) as world:
            await History(world, oracle).run()

    # Most of the time would go into formatting the tracebacks of tasks that fail on purpose.
    logging.disable(logging.ERROR)
    try:
        run_in_virtual_time(seed, main)
        oracle.check()
    except Exception as error:
        starts = (f"{time:8.2f}  {run_id} starts" for run_id, job in oracle.jobs.items() for time in job.starts)
        history = sorted([*ledger.history, *starts], key=lambda line: float(line.split()[0]))
        error.add_note("\n".join(["The history, in virtual seconds:", *history]))
        error.add_note(f"To replay it: python -m tests.rates --seed {seed}")
        raise
    finally:
        logging.disable(logging.NOTSET)
    return oracle
