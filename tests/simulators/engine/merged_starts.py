"""A check that starts act alike whether they share an entry (`StartRuns`) or each has its own.

It runs on copies of a state in the middle of a trial, which faults have shaped. The trial's own log is not changed, so
saved trials keep their meaning, and the models of the worlds need to know only single starts.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from graft.engine import Applied, Engine, Happened
from graft.engine.commands import Command, StartRun, StartRuns, encode_command
from graft.sim.rng import SplitMix
from tests.simulators.engine import invariants
from tests.simulators.engine.harness import Stored, load, load_and_apply

MAX_STARTS: Final = 6


class _Consequences(NamedTuple):
    """The result of some entries, apart from how it is divided among them."""

    effects: list[object]
    events: dict[int, list[Any]]  # by run
    state_hash: int


def check_merged_starts(stored: Stored, earlier: Sequence[Command], rng: SplitMix) -> None:
    """Check a burst that resembles the starts among the `earlier` commands, whose state is `stored`."""
    models = [command for command in earlier if isinstance(command, StartRun) and not command.alias]
    if not models:
        return
    starts = [_draw_start(rng.choice(models), rng) for _ in range(rng.between(2, MAX_STARTS))]
    entries, expected = _apply(stored, len(earlier), starts)
    (entry,), actual = _apply(stored, len(earlier), [StartRuns(tuple(map(encode_command, starts)))])
    outcomes = [(applied.result, applied.refused) for applied in entries]
    assert (entry.result, entry.refused) == (outcomes, None), f"merged starts give {entry} instead of {outcomes}"
    assert actual == expected, f"merged starts lead to {actual} instead of {expected}"


def _draw_start(model: StartRun, rng: SplitMix) -> StartRun:
    """Return a start whose id may be taken, either by the model or within the burst."""
    run_id = model.run_id if rng.chance(150) else f"merged-{rng.below(MAX_STARTS)}"
    return replace(model, run_id=run_id)


def _apply(stored: Stored, applied: int, commands: Sequence[Command]) -> tuple[list[Applied], _Consequences]:
    """Apply commands to a copy of a state."""
    stored = dict(stored)
    engine = load(stored, applied)
    entries = [load_and_apply(engine, stored, engine.applied + 1, command) for command in commands]
    invariants.check(engine.state)
    return entries, _summarize(engine, entries)


def _summarize(engine: Engine, entries: Sequence[Applied]) -> _Consequences:
    effects: list[object] = []
    events = defaultdict[int, list[Any]](list)
    for effect in (effect for entry in entries for effect in entry.effects):
        if isinstance(effect, Happened):
            events[effect.run] += effect.events
        else:
            effects.append(effect)
    for run in engine.state.runs.values():
        # These depend on how the history is divided into entries.
        run.events = 0
        run.notices = tuple(notice._replace(log_index=0) for notice in run.notices)
    return _Consequences(effects, dict(events), engine.state_hash())
