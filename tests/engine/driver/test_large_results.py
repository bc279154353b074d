"""Large results awaiting storage use bounded memory and are never lost."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from graft.api.starts import Start
from graft.engine.driver import attempts, host
from graft.member.embedded import engine as embedded
from graft.member.embedded.engine import Embedded, open_embedded
from graft.worker import spill_file
from graft.worker.settings import WorkerSettings
from graft.worker.worker import Worker
from graft_dsl import compile_text
from tests.support.waiting import until

COUNT = 300
FLOW = f"""
graft = 1
name = "large"

[nodes.all]
for_each = "${{ range({COUNT}) }}"
python = "steps:large"
"""
AWAITING = f"""
import trio

begun, all_begun = [], trio.Event()

async def large():
    begun.append(None)
    if len(begun) == {COUNT}:
        all_begun.set()
    number = len(begun)
    await all_begun.wait()
    return str(number).ljust(SIZE - 2)
"""


@pytest.fixture(params=[70_000, pytest.param(500_000, marks=pytest.mark.release)])
def size(request: pytest.FixtureRequest) -> int:
    """Return the size of each result, which is too large to share a log entry."""
    return request.param


@pytest.fixture
def base(tmp_path: Path, size: int) -> Path:
    (tmp_path / "steps.py").write_text(f"SIZE = {size}\ndef large():\n    return 'x' * (SIZE - 2)\n")
    return tmp_path


@pytest.mark.parametrize("kind", ["def", "async def"])
@pytest.mark.release
async def test_unrecorded_results_are_bounded(
    base: Path, size: int, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """Regression: several copies of every result were held in memory at once."""
    (base / "steps.py").write_text((base / "steps.py").read_text().replace("def", kind))
    monkeypatch.setattr(host, "MAX_WAITING_BYTES", 20 * size)
    monkeypatch.setattr(attempts, "MAX_SUBMITTED_BYTES", 4 * size)
    waiting = []
    bound = host.Host._apply_backpressure

    def check_bound(self: host.Host, added: int = 0) -> None:
        waiting.append(self.attempts.unrecorded_bytes + self.driver.overlay.bytes)
        bound(self, added)

    monkeypatch.setattr(host.Host, "_apply_backpressure", check_bound)
    plan = compile_text(FLOW, filename="flow.toml", base=base).plan
    async with open_embedded(base / ".graft") as engine:
        run_id = await engine.start_run(Start(plan, {}, base=base))
        await engine.wait_end(run_id)
        assert engine.status(run_id) == "succeeded"
    threads = WorkerSettings().threads  # result sizes are unknown until the threads finish
    assert max(waiting) < (20 + 2 * threads) * size, max(waiting) / size


async def start_awaiting(engine: Embedded, base: Path) -> str:
    """Start a run whose steps all finish in the same event loop tick."""
    (base / "steps.py").write_text((base / "steps.py").read_text() + AWAITING)  # redefines `large`
    return await engine.start_run(Start(compile_text(FLOW, filename="flow.toml", base=base).plan, {}, base=base))


def numbers(engine: Embedded, run_id: str) -> list[int]:
    return sorted(int(engine.output(run_id, f"all[{item}]")) for item in range(COUNT))


async def test_simultaneous_results_are_bounded(base: Path, size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: running steps had no backpressure, so 1,000 results of 1 MiB used 1.1 GiB."""
    monkeypatch.setattr(host, "MAX_WAITING_BYTES", 20 * size)
    waiting, settled = [], attempts.Attempts.settled

    def poll(self: attempts.Attempts, *given: Any) -> Any:
        waiting.append(self.unrecorded_bytes)
        return settled(self, *given)

    monkeypatch.setattr(attempts.Attempts, "settled", poll)
    async with open_embedded(base / ".graft") as engine:
        run_id = await start_awaiting(engine, base)
        await engine.wait_end(run_id)
        assert numbers(engine, run_id) == [*range(1, COUNT + 1)]
    assert max(waiting) <= 20 * size


async def test_results_stay_in_memory_if_spilling_fails(base: Path, size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host, "MAX_WAITING_BYTES", 20 * size)
    full = SimpleNamespace(TemporaryFile=lambda **_: Path("/dev/full").open("wb", buffering=0))  # noqa: SIM115
    monkeypatch.setattr(spill_file, "tempfile", full)
    async with open_embedded(base / ".graft") as engine:
        run_id = await start_awaiting(engine, base)
        await engine.wait_end(run_id)
        assert numbers(engine, run_id) == [*range(1, COUNT + 1)]


async def test_step_with_spilled_result_does_not_rerun(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Covers reconciliation (as after a snapshot) and shutdown."""
    monkeypatch.setattr(host, "MAX_WAITING_BYTES", 0)
    monkeypatch.setattr(Worker, "limit_slots", lambda *_: None)
    monkeypatch.setattr(embedded, "RECORD_SECONDS", 600)
    async with open_embedded(base / ".graft") as engine:
        run_id = await start_awaiting(engine, base)
        await until(lambda: len(engine.host._overflow._queue) == COUNT)
        started: list[Any] = []
        monkeypatch.setattr(Worker, "start", lambda *given: started.append(given))
        engine.host._execute(engine.host.attempts.reconcile())
        assert not started
    async with open_embedded(base / ".graft") as engine:
        assert numbers(engine, run_id) == [*range(1, COUNT + 1)]


async def test_pending_results_are_recorded_on_shutdown(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Their steps have completed and must not run again."""
    monkeypatch.setattr(attempts, "MAX_SUBMITTED_BYTES", 1)
    monkeypatch.setattr(embedded, "RECORD_SECONDS", 600)
    plan = compile_text(FLOW.replace(str(COUNT), "8"), filename="flow.toml", base=base).plan
    finished, one_waits = 0, trio.Event()
    settled = attempts.Attempts.settled

    def count(self: attempts.Attempts, *given: Any) -> Any:
        nonlocal finished
        finished += self.is_serving  # later steps are stopped and rerun
        orders = settled(self, *given)
        if not orders:
            one_waits.set()
        return orders

    monkeypatch.setattr(attempts.Attempts, "settled", count)
    async with open_embedded(base / ".graft") as engine:
        run_id = await engine.start_run(Start(plan, {}, base=base))
        with trio.fail_after(60):
            await one_waits.wait()
    before = finished
    async with open_embedded(base / ".graft") as engine:
        (everything,) = engine.run_view(run_id).steps
        assert sum(step.status == "succeeded" for step in everything.children) == before


async def test_slot_limit_is_lifted_after_worker_resumes_serving(base: Path) -> None:
    """The same worker resumes after a lease expiry, for example."""
    reports: list[int | None] = []
    async with open_embedded(base / ".graft") as engine:
        member = engine.host
        worker = member._worker
        assert worker is not None
        member._worker = SimpleNamespace(limit_slots=reports.append)
        member.attempts.unrecorded_bytes += 2 * host.MAX_WAITING_BYTES
        member._apply_backpressure(1000)
        member.attempts.unrecorded_bytes -= 2 * host.MAX_WAITING_BYTES
        member.serve(member._worker)
        member._apply_backpressure()
        member._worker = worker
    assert reports == [0, None]
