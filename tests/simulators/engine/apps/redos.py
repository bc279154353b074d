"""Redos in the trials of an app. They discard any step, as if `--repeat` named all tasks, even the `once` ones."""

from __future__ import annotations

from attrs import evolve

from graft.engine.commands import RetryRun
from graft.engine.records import NONE, Run, Step, decode_record, run_key
from graft.sim.faults import Fault
from graft.sim.rng import SplitMix, stream
from graft.statuses import FINAL
from tests.simulators.engine.apps.world import AppWorld
from tests.simulators.engine.trial import Trial
from tests.simulators.engine.world import MS


def with_redos(trial: Trial, span_ms: int) -> Trial:
    """In some seeds, add redos. Many are refused, since they find a step in progress."""
    rng = stream(trial.seed, "redos")
    if not rng.chance(400):
        return trial
    redos = [Fault("redo", rng.below(span_ms + 500) * MS, seed=rng.u64() >> 32) for _ in range(rng.between(3, 10))]
    return evolve(trial, faults=tuple(sorted((*trial.faults, *redos), key=lambda fault: fault.delay_us)))


def redo(world: AppWorld, rng: SplitMix) -> None:
    """Plan the redo of each run from one of its releases, and submit it now or after the run may have changed."""
    world.drain()
    for no in range(1, world.engine.state.meta.next_run):
        releases = sorted({step.release for step in _stored_steps(world, no)} - {""})
        if releases:
            run = _stored_run(world, no)
            command = RetryRun(no, NONE, NONE, note="redone", release=rng.choice(releases), events=run.events)
            world.call_later(rng.choice((0, 0, 20)), _submit, world, command)


def _submit(world: AppWorld, command: RetryRun) -> None:
    world.drain()
    if ("runs", run_key(command.run)) not in world.stored:
        return
    before = _stored_run(world, command.run)
    if world.submit(command).refused is not None:
        return
    assert before.status != "succeeded", f"{before} is redone"
    assert before.events == command.events, f"{before} is redone although it has changed since the plan"
    world.fired["redone_shelved"] += before.shelved is not None
    world.fired["redone_finished" if before.status in FINAL else "redone_unfinished"] += 1

    state = world.engine.state
    root = state.scopes.get((command.run, 0))
    if root is not None and root.history is not None and root.status == "running":
        journal = state.journal_of(root)
        remaining = [journal.calls[ordinal].name for ordinal in journal.order()]
        made = [name for name in remaining if journal.calls[journal.ordinals[name]].call.release == command.release]
        assert not made, f"the redo of {before} keeps {made}, which {command.release} has called"


def _stored_run(world: AppWorld, no: int) -> Run:
    run = decode_record("runs", world.stored["runs", run_key(no)])
    assert isinstance(run, Run)
    return run


def _stored_steps(world: AppWorld, no: int) -> list[Step]:
    if ("runs", run_key(no)) not in world.stored:
        return []
    rows = (data for (table, key), data in world.stored.items() if table == "steps" and key.startswith(run_key(no)))
    return [step for data in rows if isinstance(step := decode_record("steps", data), Step)]
