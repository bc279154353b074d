"""One seed: a random history of starts, faults and operations, and then a calm in which everything must settle."""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import trio
from attrs import evolve

import graft
from graft.api import operations
from graft.api.deployed_flows import deployed_start
from graft.errors import GraftError
from graft.service.local import LocalService
from tests.promises import campaigns, tasks
from tests.promises.batches import BatchCaller
from tests.promises.ledger import ENDED, AcknowledgedStart, Ledger, Violation
from tests.promises.virtual_time import now, run_in_virtual_time
from tests.promises.world import AppProcess, World, open_world

# The durations lie on both sides of Graft's limits: 3 s after a closed stream, 10 s to a fence, and 15 s of grace.
TASK_SECONDS = (0.0, 0.5, 2.5, 7.0, 13.0, 18.0, 24.0, 33.0)
FAULT_SECONDS = (0.5, 2.0, 5.0, 9.0, 12.0, 12.0, 17.0, 17.0, 26.0)
PAUSE_SECONDS = (0.0, 0.0, 0.001, 0.06, 0.5, 2.0, 6.0)
DRAIN_SECONDS = (0.0, 2.0, 10.0, 20.0)
ENDINGS = ("value",) * 6 + ("error", "unstorable")
QUEUES = ((), (), (), (), ("default",), ("mail",))
CHOSEN_QUEUES = ("default", "mail", "slow")  # Only a worker that serves all has the last.
ACTIONS = 20
RESEND_SECONDS = 2.0
CALM_POLL_SECONDS = 10.0
MAX_CALM_SECONDS = 3000.0  # more than all tasks and their retries need, one after another


class History:
    """The generator of a seed's actions. Each acts on the world as it is by then."""

    def __init__(self, world: World, *, chooses_queues: bool = False, batches: BatchCaller | None = None) -> None:
        self._world = world
        self._batches = batches
        self._chooses_queues = chooses_queues
        self._ledger = world.ledger
        self._rng = world.rng
        self._release = 1
        # With few tasks, runs compete for their pools and keys, and workers attach sooner.
        flows = self._rng.sample(world.offer.flows, self._rng.randint(2, 4))
        world.offer = evolve(world.offer, flows=tuple(flows))
        self._tasks = [flow.plan.name for flow in flows]
        self._named: dict[tuple[str, str], tuple[str, dict[str, Any]]] = {}  # the call for each id, alias or key
        self._count = 0

    async def run(self) -> None:
        rng = self._rng
        faults = [
            self._interrupt_server,
            self._partition,
            self._drop_connection,
            self._kill,
            self._drain,
            self._deploy,
            self._roll_back,
            self._operate,
        ]
        # Each seed has only some kinds of fault, since one kind can hide the bugs that another would show.
        faults = rng.sample(faults, rng.choice((1, 1, 2, 3, 5)))
        if rng.random() < 0.5:
            faults.append(self._interrupt_server)
        for _ in range(rng.randint(1, 3)):
            self._add_worker()
        await trio.sleep(1)
        for _ in range(ACTIONS):
            action = self._start if rng.random() < 0.6 else rng.choice(faults)
            self._world.nursery.start_soon(action)
            await trio.sleep(rng.choice(PAUSE_SECONDS))
        if self._batches is not None:
            self._batches.may_crash = False
        await trio.sleep(max(FAULT_SECONDS) + 1)
        # Sometimes no worker is left for a queue, whose runs must then be in the inbox.
        self._world.start_worker(f"r{self._release}", rng.choice(((), (), (), ("default",))))
        if rng.random() < 0.5:
            self._request(self._resolve_doubts)

    # Callers and operators

    def _request(self, request: Callable[[LocalService], Awaitable[None]]) -> None:
        """Send a request to the server, if there is one. It gets no response if that is killed."""

        async def send(service: LocalService) -> None:
            try:
                await request(service)
            except GraftError as error:
                self._ledger.note(f"a request is refused: {error.message}")

        if (server := self._world.server) is not None:
            server.nursery.start_soon(send, server.service)

    async def _start(self) -> None:
        rng = self._rng
        if self._batches is not None and rng.random() < 0.3:
            await self._start_batch(self._batches)
            return
        self._count += 1
        task = rng.choice(self._tasks)
        params = {"seconds": rng.choice(TASK_SECONDS), "ending": rng.choice(ENDINGS), "polls": rng.random() < 0.3}
        options: dict[str, Any] = {"run_id": f"{task}-{self._count}"}
        if rng.random() < 0.4:
            option = rng.choice(("run_id", "alias", "coalesce"))
            name = f"{option}-{rng.randint(1, 2)}"
            task, params = self._named.setdefault((option, name), (task, params))
            options = {"run_id": f"{task}-{self._count}", option: name}
        if rng.random() < 0.2:
            options["delay"] = rng.choice(("1s", "12s"))
        if rng.random() < 0.2:
            options["priority"] = rng.randint(-2, 2)
        if self._chooses_queues and rng.random() < 0.5:
            options["queue"] = rng.choice(CHOSEN_QUEUES)
        await self._send_start(task, params, options | {"nonce": self._count})

    async def _start_batch(self, caller: BatchCaller) -> None:
        rng = self._rng
        task = rng.choice(self._tasks)
        calls = []
        for _ in range(rng.randint(2, 7)):
            params = {"seconds": rng.choice(TASK_SECONDS[:3]), "ending": rng.choice(ENDINGS), "polls": False}
            options = {}
            if rng.random() < 0.4:
                option = rng.choice(("id", "alias", "coalesce"))
                options[option] = f"batched-{option}-{task}-{rng.randint(1, 2)}"
                params = self._named.setdefault((option, options[option]), (task, params))[1]
            calls.append((params, options))
        await caller.enqueue(task, calls)

    async def _send_start(self, task: str, params: dict[str, Any], options: dict[str, Any]) -> None:
        """Send a start until it has a response, as a client does."""
        sent_at = now()
        responded = trio.Event()

        async def send(service: LocalService) -> None:
            try:
                outcome = await service.submit_start(evolve(await deployed_start(service, task, params), **options))
            except GraftError:
                responded.set()
                raise
            responded.set()
            self._ledger.starts.append(AcknowledgedStart(outcome.run_id, outcome.created, options, sent_at))
            self._ledger.note(f"{task}({params}) with {options}: {outcome}")

        while not responded.is_set():
            self._request(send)
            with trio.move_on_after(RESEND_SECONDS):
                await responded.wait()

    async def _operate(self) -> None:
        if self._ledger.starts:
            self._request(partial(self._cancel_or_retry, self._rng.choice(self._ledger.starts).run_id))
        self._request(self._resolve_doubts)

    async def _cancel_or_retry(self, run_id: str, service: LocalService) -> None:
        status = (await service.summary(run_id)).status
        if status == "succeeded":
            return
        if status in ENDED:
            self._ledger.note(f"an operator retries {run_id}")
            self._ledger.requested_reruns[run_id].append(now())
            await service.submit(operations.Retry(run_id))
        else:
            self._ledger.note(f"an operator cancels {run_id}")
            self._ledger.cancellations[run_id].append(now())
            await service.submit(operations.Cancel(run_id))

    async def _resolve_doubts(self, service: LocalService) -> None:
        """Resolve uncertain steps truthfully, once their functions have ended."""
        ledger = self._ledger
        for item in await service.inbox():
            executions = ledger.executions[item.run_id]
            if item.kind != "doubt" or not all(one.ending or one.worker.is_gone for one in executions):
                continue
            receipt = ledger.effect_of(item.run_id)
            ledger.note(f"an operator resolves {item.run_id} with {receipt}")
            if receipt is None:
                ledger.requested_reruns[item.run_id].append(now())
                await service.submit(operations.Resolve(item.run_id, item.path, "did_not"))
            else:
                await service.submit(operations.Resolve(item.run_id, item.path, "did", json.dumps(receipt)))

    # Faults

    def _add_worker(self) -> None:
        self._world.start_worker(f"r{self._release}", self._rng.choice(QUEUES), self._rng.choice((1, 3, 8)))

    def _serving(self) -> list[AppProcess]:
        return [worker for worker in self._world.workers if worker.is_serving]

    def _choose_worker(self) -> AppProcess | None:
        alive = [worker for worker in self._world.workers if not worker.life.is_gone]
        return self._rng.choice(alive) if alive else None

    async def _interrupt_server(self) -> None:
        if self._world.server is not None:
            await self._world.interrupt_server(self._rng.choice(FAULT_SECONDS))

    async def _partition(self) -> None:
        if (worker := self._choose_worker()) is None or worker.blocked:
            return
        worker.blocked = self._rng.choice((("up", "down"), ("up", "down"), ("up",), ("down",)))
        self._ledger.note(f"{worker.life.name} is cut off: {' and '.join(worker.blocked)}")
        await trio.sleep(self._rng.choice(FAULT_SECONDS))
        worker.blocked = ()
        self._ledger.note(f"{worker.life.name} is reachable")

    async def _drop_connection(self) -> None:
        if (worker := self._choose_worker()) is not None:
            self._ledger.note(f"the connection of {worker.life.name} is reset")
            worker.drop_connections()

    async def _kill(self) -> None:
        if (worker := self._choose_worker()) is not None:
            self._ledger.note(f"{worker.life.name} is killed")
            worker.kill()
        self._add_worker()

    async def _drain(self) -> None:
        self._replace(self._serving()[:1])

    async def _deploy(self) -> None:
        self._release += 1
        self._replace(self._serving())

    async def _roll_back(self) -> None:
        self._release = max(1, self._release - 1)
        self._replace(self._serving())

    def _replace(self, workers: list[AppProcess]) -> None:
        for worker in workers:
            seconds = self._rng.choice(DRAIN_SECONDS)
            self._ledger.note(f"{worker.life.name} drains for {seconds:g} s")
            self._world.nursery.start_soon(worker.drain, seconds)
        for _ in range(max(1, len(workers))):
            self._add_worker()


class CampaignHistory(History):
    """A history whose runs are tasks that start `once` tasks."""

    def __init__(self, world: World) -> None:
        offer = world.offer
        world.offer = evolve(offer, flows=offer.flows * 2)  # enough to sample from
        super().__init__(world)
        world.offer = offer

    async def _start(self) -> None:
        self._count += 1
        recipients = self._rng.choices(range(3), k=self._rng.randint(1, 4))
        params = {"recipients": recipients, "seconds": self._rng.choice(TASK_SECONDS[:4])}
        await self._send_start("campaign", params, {"run_id": f"campaign-{self._count}", "nonce": self._count})


async def check_when_calm(world: World) -> None:
    """Wait until no run can progress, and check the promises. Raises Violation."""
    assert world.server is not None, "the server is down"
    service = world.server.service
    ledger = world.ledger
    give_up_at = now() + MAX_CALM_SECONDS
    while True:
        length = len(ledger.history)
        await trio.sleep(CALM_POLL_SECONDS)
        run_ids = sorted({start.run_id for start in ledger.starts})
        statuses = {run_id: (await service.summary(run_id)).status for run_id in run_ids}
        listed = ledger.with_successors({item.run_id for item in await service.inbox()})
        is_settled = all(status in ENDED or run_id in listed for run_id, status in statuses.items())
        executions = [execution for executions in ledger.executions.values() for execution in executions]
        is_idle = len(ledger.history) == length and all(one.ending or one.worker.is_gone for one in executions)
        if (is_settled and is_idle) or now() >= give_up_at:
            break
    succeeded = [run_id for run_id, status in statuses.items() if status == "succeeded"]
    results = {run_id: (await service.get(run_id)).outputs["result"] for run_id in succeeded}
    ledger.check_repeats()
    ledger.check_queues()
    ledger.check_batches()
    ledger.check_letters()
    ledger.check_starts(statuses, results, listed)


def check_scenario(
    seed: int, directory: Path, scenario: Callable[[World], Awaitable[None]], app: graft.App = tasks.app
) -> Ledger:
    """Run a scenario in the empty `directory`. Raises Violation, with the history in a note."""
    ledger = Ledger()
    violations: list[Violation] = []

    async def main() -> None:
        async with open_world(app, ledger, Random(seed), directory) as world:
            await scenario(world)
            try:
                await check_when_calm(world)
            except Violation as violation:
                violations.append(violation)

    # Most of the time would go into formatting the tracebacks of tasks that fail on purpose.
    logging.disable(logging.ERROR)
    try:
        run_in_virtual_time(seed, main)
        if violations:
            raise violations[0]
    except Exception as error:
        error.add_note("\n".join(["The history, in virtual seconds:", *ledger.history]))
        raise
    finally:
        logging.disable(logging.NOTSET)
    return ledger


def check_seed(seed: int, directory: Path) -> Ledger:
    """Run a seed in the empty `directory`. Raises Violation."""

    def scenario(world: World) -> Awaitable[None]:
        batches = None
        if seed % 4 == 0:
            batches = BatchCaller(world)
            patches.enter_context(batches.connected())
        return History(world, chooses_queues=seed % 3 == 0, batches=batches).run()

    def campaign_scenario(world: World) -> Awaitable[None]:
        patches.enter_context(campaigns.connected(world))
        return CampaignHistory(world).run()

    try:
        with ExitStack() as patches:
            if seed % 5 == 4:
                return check_scenario(seed, directory, campaign_scenario, campaigns.app)
            return check_scenario(seed, directory, scenario)
    except Exception as error:
        error.add_note(f"To replay it: python -m tests.promises --seed {seed}")
        raise
