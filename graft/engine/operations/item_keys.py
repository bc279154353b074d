"""The choice of idempotency keys for the doubtful items of a map (`graft.engine.driver.state.reassigned_keys`).

The map's step stays `ready`, and its run pauses. Whatever ends the pause requests the step's decision again, which
reads the choice from `Step.item_keys`. Without one, the run pauses again, so no command can get past the question.
"""

from __future__ import annotations

from typing import Final

from graft.engine.operations import pause_start
from graft.engine.records import Run, Step
from graft.engine.state import State
from graft.reasons import parse_reason
from graft.statuses import MANUAL, PAUSE_PREFIX

ASKED: Final = "asked"
"""The `Step.item_keys` of the map for which its run is paused."""


def ask(s: State, step: Step, note: str) -> None:
    """Pause a run for the choice. Each map gets its own, so that an answer applies only to the named items."""
    run = s.run_of(step)
    if not run.paused:
        record(s, run, "")
        s.edit(step)
        step.item_keys = ASKED
        pause_start.pause(s, run, MANUAL, MANUAL, note=note)


def is_asked(run: Run) -> bool:
    return parse_reason(PAUSE_PREFIX + run.pause_note).subkind == "needs_item_keys"


def record(s: State, run: Run, keys: str) -> None:
    """Record the choice for the map that has asked last, unless an upgrade has reset its step since."""
    for step in s.steps_of_run(run.no):
        if step.item_keys == ASKED:
            s.edit(step)
            step.item_keys = keys
