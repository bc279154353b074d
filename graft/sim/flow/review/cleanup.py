"""The check for cleanup that the cancellation of a run has interrupted.

Cleanup that handles the cancellation itself is shielded. But a `finally` block that was entered before it arrived is
not, and neither is an `except` block that handles another error.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from graft.sim.flow.invariants import Finding
from graft.sim.flow.review.records import AwaitedStep
from graft.sim.flow.steps import EffectLedger, SideEffect

SHIELD: Final = "`with graft.CancelScope(shield=True):`"


def cancelled_cleanup(
    awaited: Sequence[AwaitedStep], ledger: EffectLedger, statuses: Mapping[str, str]
) -> Iterator[Finding]:
    """Yield the cleanup steps of a cancelled run that have not done their work, and that nothing has made up for."""
    done = {effect.path for effect in ledger.all}
    for position, step in enumerate(awaited):
        if not (step.is_stopped and step.does_work and step.handler is not None and step.handler.is_cleanup):
            continue
        if step.path in done or statuses.get(step.path, "cancelled") != "cancelled":
            continue
        node = ledger.nodes.get(ledger.names.get(step.path, step.name))
        is_repeated = any(
            later.name == step.name and statuses.get(later.path) == "succeeded" and not later.is_stopped
            for later in awaited[position + 1 :]
        )
        if is_repeated or any(_is_undo_by(effect, step) for effect in ledger.all):
            continue
        if node is None or node.effect != "pure":
            text = f"the run's cancellation stopped the cleanup step `{step.name}` in `{step.handler.keyword}`"
            hint = f"put the cleanup in {SHIELD}"
            yield Finding("cancelled_cleanup", step.name, text, hint, location=step.location)


def _is_undo_by(effect: SideEffect, step: AwaitedStep) -> bool:
    """Return whether an effect is that of a declared undo with the same task as a step."""
    target = str(getattr(effect.node.action, "target", ""))
    return bool(effect.undoes) and effect.run == step.run and target.rpartition(":")[2] == step.name
