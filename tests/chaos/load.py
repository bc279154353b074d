"""A steady workload of small runs whose steps log every execution to one file.

Acknowledgements are recorded, because an acknowledged start or completion must stay visible on every member.
"""

from __future__ import annotations

import random
import shutil
from collections.abc import Mapping
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any, Final

import trio
from attrs import Factory, define

from graft.client.client import Client
from graft.client.start_requests import generate_run_id
from graft.errors import GraftError, Rejected, RunConflict, UnknownRun, Unreachable
from graft.plan import Plan
from graft.statuses import FINAL
from graft_dsl import compile_text
from tests.chaos.attending import Operator
from tests.chaos.evidence import Execution, read_evidence
from tests.chaos.fleet import Fleet, wall_ms
from tests.chaos.flows import LICENSES, ORDER, SHOPS, flow_texts

STEPS: Final = Path(__file__).with_name("steps.py")
RATE: Final = 3.0  # runs per second
MOST: Final = 12  # maximum concurrent runs, since a busy machine slows them down
RUN_SECONDS: Final = 300  # timeout per run, including faults
STEP_SECONDS: Final = 0.05  # at most
ORDER_SECONDS: Final = 0.4
SETTINGS: Final[Any] = {
    "lease": "2s",
    "grace": "0.5s",
    "engine.pools.license": LICENSES,
    "resources.total": 8,
}
"""Member settings for this workload."""


@define
class RunRecord:
    """The client's record of a run.

    `asked`, `started` and `ended` are wall-clock ms, or None if unknown. `may_end` lists the valid final statuses.
    """

    flow: str
    params: Mapping[str, Any]
    asked: float
    may_end: set[str]
    started: float | None = None
    ended: float | None = None
    status: str = ""


@define(eq=False)
class Load:
    """A load generator that starts `rate` runs per second and verifies each completion on every member."""

    fleet: Fleet
    base: Path
    rate: float
    seed: int
    runs: dict[str, RunRecord] = Factory(dict)
    problems: list[str] = Factory(list)
    plans: dict[str, Plan] = Factory(dict)
    reads: int = 0  # completion checks against individual members
    _readers: dict[str, Client] = Factory(dict)
    _capacity: trio.Semaphore = Factory(lambda: trio.Semaphore(MOST))

    def __attrs_post_init__(self) -> None:
        self.base.mkdir(parents=True, exist_ok=True)
        shutil.copy(STEPS, self.base / "chaossteps.py")
        for name, text in flow_texts().items():
            self.plans[name] = compile_text(text, filename=f"{name}.toml", base=self.base).plan

    @property
    def evidence_file(self) -> Path:
        return self.base / "evidence"

    def evidence(self) -> list[Execution]:
        return read_evidence(self.evidence_file)

    async def run(self, finished: trio.Event) -> None:
        """Generate load until `finished` is set, then wait for the outstanding runs."""
        rng = random.Random(self.seed)
        async with AsyncExitStack() as stack:
            client = await stack.enter_async_context(self.fleet.client())
            for id in self.fleet.processes:
                self._readers[id] = await stack.enter_async_context(self.fleet.client(id, patience_seconds=0))
            async with trio.open_nursery() as nursery:
                while not finished.is_set():
                    await self._capacity.acquire()
                    flow = rng.choice(sorted(self.plans)) if rng.random() < 0.6 else ORDER
                    if flow == ORDER:
                        nursery.start_soon(self._order, client, rng)
                    else:
                        nursery.start_soon(self._one, client, flow, {"seconds": seconds(rng, STEP_SECONDS)})
                    with trio.move_on_after(rng.expovariate(self.rate)):
                        await finished.wait()

    async def _order(self, client: Client, rng: random.Random) -> None:
        """Run an order that may fail, or be cancelled at any point from before its start to after its end."""
        fails, is_cancelled = rng.random() < 0.4, rng.random() < 0.2
        params = {"seconds": seconds(rng, ORDER_SECONDS), "shop": rng.randrange(SHOPS), "fails": fails}
        timeout = rng.uniform(0, 6 * ORDER_SECONDS) if is_cancelled else None
        await self._one(client, ORDER, params, timeout)

    async def _one(
        self, client: Client, flow: str, params: dict[str, Any], cancelled_after: float | None = None
    ) -> None:
        try:
            await self._follow(client, flow, params, cancelled_after)
        finally:
            self._capacity.release()

    async def _follow(self, client: Client, flow: str, params: dict[str, Any], cancelled_after: float | None) -> None:
        run_id = generate_run_id(flow)
        params["path"] = str(self.evidence_file)
        record = self.runs[run_id] = RunRecord(
            flow, params, wall_ms(), {"failed" if params.get("fails") else "succeeded"}
        )
        try:
            await client.start(self.plans[flow], params, base=self.base, run_id=run_id)
            record.started = wall_ms()
            if cancelled_after is not None:
                record.may_end.add("cancelled")
                await trio.sleep(cancelled_after)
                with suppress(RunConflict):  # already finished
                    await client.cancel(run_id)
            operator = Operator(self.fleet, self.evidence_file, run_id)
            view = await operator.finish(client, trio.current_time() + RUN_SECONDS)
        except (Unreachable, Rejected) as error:
            record.status = f"given up: {error.message}"  # the final check determines its outcome
            return
        record.status, record.ended = view.status, wall_ms()
        await self._see_end_everywhere(run_id)

    async def _see_end_everywhere(self, run_id: str) -> None:
        """Check that a linearizable read from any member sees an acknowledged completion."""
        for id, client in self._readers.items():
            if not self.fleet.runs(id):
                continue
            with trio.move_on_after(2):
                try:
                    status = (await client.summary(run_id)).status
                except UnknownRun:
                    status = "unknown"
                except GraftError:
                    continue  # an explicit error is acceptable
                self.reads += 1
                if status not in FINAL:
                    self.problems.append(f"{run_id} had ended, and {id} said that it is {status}")


def seconds(rng: random.Random, most: float) -> float:
    """Draw a step duration."""
    return round(rng.uniform(0, most), 3)
