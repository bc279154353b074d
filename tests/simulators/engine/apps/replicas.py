"""A check that shelving changes no outcome: replicas apply one log, and each shelves other runs at other times.

One replica shelves nothing. It shows which runs an entry gives a slot or a timer, and only those are woken beforehand,
as a perfect leader would. The engine must wake all others by itself. Real members shelve alike, so this is stricter.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from graft.engine import Applied, Engine, StartAttempt
from graft.engine.backlog import rows
from graft.engine.commands import Command, ForceFailover, ShelveRuns, TimersDue, UnpauseRun, decode_command
from graft.sim.rng import SplitMix, stream
from tests.simulators.engine.harness import load, load_and_apply, store

STRIDE: Final = 1000
"""The distance between the indexes of the log's commands, which leaves room for those of each replica."""


class Replica:
    """An engine that writes back and loads snapshots at random."""

    def __init__(self, rng: SplitMix) -> None:
        self._rng = rng
        self.engine = Engine(strict=True)
        self.stored: dict[tuple[str, bytes], bytes] = {}

    def apply(self, command: Command, index: int = 0) -> Applied:
        return load_and_apply(self.engine, self.stored, index or self.engine.applied + 1, command)

    def evict(self) -> None:
        state = self.engine.state
        # Shelving a stranded step adds an event.
        stranded = {key[0] for keys in state.placement.stranded.values() for key in keys}
        runs = tuple(run.no for run in state.live_runs() if run.no not in stranded and self._rng.chance(300))
        assert not self.apply(ShelveRuns(runs)).effects, "shelving has an effect"
        if self._rng.chance(300):
            store(self.engine, self.stored)
            if self._rng.chance(200):
                self.engine = load(self.stored, self.engine.applied)

    def shelved(self, kind: str = "") -> set[int]:
        state = self.engine.state
        lanes = (lane for lane in state.lanes.values() if kind in ("", lane.kind))
        return {rows.run_of(row) for lane in lanes for row in state.shelf.index(rows.by_age(lane.name))}

    def wake(self, runs: Collection[int]) -> None:
        """Wake runs with a command that is rejected, since `WakeRuns` could fire a timer before the log does."""
        for run in sorted(runs):
            assert not self.apply(UnpauseRun(run)).effects, f"run {run} has missed something"


def check_replicas(log: Sequence[bytes], seed: int) -> None:
    """Check a log without shelving, and a prefix of it that ends in a forced failover or a restore."""
    rng = stream(seed, "replicas")
    commands = [decode_command(data) for data in log]
    _compare(commands, rng)
    _compare([*commands[: rng.below(len(commands))], ForceFailover(is_restore=rng.chance(500))], rng)


def _compare(commands: list[Command], rng: SplitMix) -> None:
    reference, *replicas = (Replica(rng) for _ in range(3))
    for number, command in enumerate(commands, start=1):
        touched: dict[int, None] = {}
        reference.engine.state.shelf.touched = touched
        expected = reference.apply(command, number * STRIDE)
        for replica in replicas:
            replica.evict()
            if any(isinstance(effect, StartAttempt) for effect in expected.effects):
                replica.wake(replica.shelved("slot"))
            if not isinstance(command, ForceFailover):
                replica.wake(replica.shelved("" if isinstance(command, TimersDue) else "slot") & touched.keys())
            applied = replica.apply(command, number * STRIDE)
            assert _outcome(applied) == _outcome(expected), f"{command} gives {applied} instead of {expected}"

    store(reference.engine, reference.stored)
    for replica in replicas:
        replica.wake(replica.shelved())
        store(replica.engine, replica.stored)
        assert replica.engine.state_hash() == reference.engine.state_hash(), "shelving has changed the state hash"
        assert replica.stored == reference.stored, "shelving has left rows behind"


def _outcome(applied: Applied) -> tuple[object, ...]:
    return applied.refused, applied.result, applied.effects
