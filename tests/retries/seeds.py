"""One seed: a program, and an operator who cancels, pauses, deploys and retries until it has succeeded."""

from __future__ import annotations

import json
import logging
import re
from contextlib import suppress
from pathlib import Path
from random import Random

import trio
from attrs import evolve

from graft.api.deployed_flows import deployed_start
from graft.api.inspection import RetryQuery
from graft.api.json_records import walk_steps
from graft.api.operations import ALL_STEPS
from graft.errors import RunConflict
from graft.statuses import FINAL
from tests.promises.ledger import Violation
from tests.promises.virtual_time import run_in_virtual_time
from tests.promises.world import World, open_world
from tests.retries import flows, oracle
from tests.retries.programs import WAITS, Generator, walk
from tests.simulators.engine import invariants

RUN = "r"
POLL_SECONDS = 3
MAX_POLLS = 100
MAX_RETRIES = 30
CALL = re.compile(r"(?:part(?:-\d+)?/)*(?:idempotent|once|checked|outage|part|signal|request|decision)(?:-\d+)?")


class Operator:
    def __init__(self, world: World, program: list) -> None:
        self._world = world
        self._effects = world.ledger
        self._rng = world.rng
        self._program = program
        self._kinds = [statement[0] for statement, _ in walk(program)]
        self._messages = [f"{kind}#{index}#" for index, kind in enumerate(self._kinds) if kind in WAITS]
        self._declined = next((id for id in self._messages if id.startswith("decision")), None)
        self._is_ordered = True
        self._release = 1

    @property
    def _server(self):
        return self._world.server

    async def run(self) -> None:
        rng = self._rng
        self._world.start_worker(max_steps=32)
        await trio.sleep(1)
        # The children of a parked run have to be retried separately.
        flow = "entity" if rng.random() < 0.25 and not {"child", "decision"} & {*self._kinds} else "order"
        self._effects.note(f"{flow}({self._program})")
        start = await deployed_start(self._server.service, flow, {"program": self._program})
        await self._server.service.submit_start(evolve(start, run_id=RUN))
        await self._server.runs.pause(RUN)
        for id in self._messages:
            await self._send(id)
        await self._server.runs.unpause(RUN)
        for retries in range(MAX_RETRIES):
            if retries < 3:
                await self._disturb()
            view = await self._settle()
            self._check(view)
            if view.status == "succeeded" and (retries > 2 or rng.random() < 0.8):
                await self._start_over()
                return
            await self._replace_processes()
            await self._retry(view)
        raise Violation("no success", f"after {MAX_RETRIES} retries")

    async def _start_over(self) -> None:
        """Repeat the whole run, which must act as a new one would, and with none of its earlier keys."""
        effects = self._effects
        earlier_keys = set(effects.owners)
        effects.by_key.clear()
        effects.owners.clear()
        effects.repaired.update(statement[1] for statement, _ in walk(self._program))
        effects.note("started over")
        unread = self._unread()
        await self._server.runs.retry(RUN, ALL_STEPS, force=True)
        self._declined = None
        self._is_ordered = False
        self._messages = [f"{kind}#{index}#again" for index, kind in enumerate(self._kinds) if kind in WAITS]
        self._messages += unread
        for id in [id for id in self._messages if id.endswith("again")]:
            try:
                await self._send(id)
            except RunConflict:  # The run has ended, so the message is not acknowledged.
                self._messages.remove(id)
        self._check(await self._settle())
        if reused := earlier_keys & effects.owners.keys():
            raise Violation("reused key", str(reused))

    def _unread(self) -> list[str]:
        store = self._server.host.view
        run = store.run_by_id(RUN)
        return [json.loads(store.answer(run.no, answer.number)) for answer in run.buffered_answers]

    async def _send(self, id: str) -> None:
        name = id.partition("#")[0]
        send = self._server.runs.request if name == "request" else self._server.runs.signal
        await send(RUN, name, "declined" if id == self._declined else id, id, by=id)

    async def _disturb(self) -> None:
        """Perhaps cancel the run, or pause it so that several results reach the flow together."""
        action = self._rng.choice(("", "", "cancel", "pause"))
        await trio.sleep(self._rng.choice((0.5, 1, 2, 3, 5)))
        with suppress(RunConflict):
            if action == "cancel":
                await self._server.runs.cancel(RUN)
                self._effects.note("cancelled")
            elif action == "pause":
                await self._server.runs.pause(RUN)
                await trio.sleep(5)
                await self._server.runs.unpause(RUN)

    async def _settle(self):
        """Resolve uncertain steps truthfully, until the run and its children have ended or it is parked."""
        for _ in range(MAX_POLLS):
            await trio.sleep(POLL_SECONDS)
            state = self._server.host.engine.state
            invariants.check(state)
            if self._effects.violations:
                raise self._effects.violations[0]
            for item in await self._server.service.inbox():
                if item.kind == "doubt":
                    await self._resolve(item.run_id, item.path)
            view = await self._server.service.get(RUN)
            if view.is_parked_by_exception or all(run.status in FINAL for run in state.runs.values()):
                return view
        waits = [(step.path, step.reason) for step in walk_steps(view.steps) if step.status not in FINAL]
        raise Violation("no end", str(waits))

    async def _resolve(self, run_id: str, path: str) -> None:
        effects = (effect for key, effect in self._effects.by_key.items() if key.split("~")[0] == f"{run_id}:{path}")
        receipt = next((effect.receipt for effect in effects if effect.stands), None)
        self._effects.note(f"{path} is resolved with {receipt}")
        answer = ("did", json.dumps(receipt)) if receipt else ("did_not",)
        with suppress(RunConflict):  # It has been cancelled since.
            await self._server.runs.resolve(run_id, path, *answer)

    def _check(self, view) -> None:
        self._effects.note(f"the run is {view.status}")
        if view.status == "succeeded":
            held = view.outputs["result"]
            oracle.check_result(self._program, held, self._effects)
            oracle.check_messages(self._program, held, self._messages, self._unread(), is_ordered=self._is_ordered)
        elif view.status != "cancelled":
            error = repr(view.error or [step.error for step in view.steps if step.path == "flow"])
            if not re.search("Outage|Declined", error):
                raise Violation("needless failure", error)

    async def _replace_processes(self) -> None:
        action = self._rng.choice(("", "", "", "deploy", "crash"))
        if action == "crash":
            await self._world.interrupt_server(1)
        elif action == "deploy":
            self._release += 1
            await self._world.workers[-1].drain(10)
            self._effects.note_retry()
            self._world.start_worker(f"r{self._release}", max_steps=32)
        if action:
            await trio.sleep(10)

    async def _retry(self, before) -> None:
        view = await self._server.service.get(RUN)
        if view.generation != before.generation:
            return  # The release has continued a parked run.
        path = self._choose_step(view)
        dropped = []
        if view.status in FINAL:
            named = " ".join((await self._server.service.inspect(RetryQuery(RUN, path or ""))).dropped_messages)
            dropped = [id for id in self._messages if id in named]
        self._effects.note(f"retried from {path}, which drops {dropped}")
        may_drop = (
            view.status == "succeeded" or "Declined" in repr(view.error) or re.search("|".join(WAITS), path or "")
        )
        if dropped and not may_drop:
            raise Violation("needless drop", str(dropped))
        self._effects.note_retry()
        await self._server.runs.retry(RUN, path, force=True)
        if self._declined in dropped:
            self._declined = None
        for id in dropped:
            self._is_ordered = False
            try:
                await self._send(id)
            except RunConflict:  # The run has ended, so the message is not acknowledged.
                self._messages.remove(id)

    def _choose_step(self, view) -> str | None:
        steps = [step for step in walk_steps(view.steps) if step.started_at and CALL.fullmatch(step.path)]
        if self._declined and "Declined" in repr(view.error) and self._rng.random() < 0.7:
            return next((step.path for step in steps if self._declined in step.reason), None)
        if view.status not in FINAL:
            return None
        if steps and (view.status == "succeeded" or self._rng.random() < 0.25):
            return self._rng.choice(steps).path
        return None


def check_seed(seed: int, directory: Path) -> oracle.Effects:
    """Run a seed in the empty `directory`. Raises Violation, with the history in a note."""
    rng = Random(seed)
    program = Generator(rng).program()
    effects = oracle.Effects(rng=rng)

    async def main() -> None:
        async with open_world(flows.app, effects, rng, directory) as world:
            try:
                await Operator(world, program).run()
            except Violation as violation:
                effects.violations.append(violation)

    logging.disable(logging.ERROR)
    try:
        run_in_virtual_time(seed, main)
        if effects.violations:
            raise effects.violations[0]
    except Exception as error:
        error.add_note("\n".join([*effects.history, f"To replay it: python -m tests.retries --seed {seed}"]))
        raise
    finally:
        logging.disable(logging.NOTSET)
    return effects
