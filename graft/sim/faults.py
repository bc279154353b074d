"""The fault model shared by all simulators.

Faults are data, drawn from the seed before a run starts, so they can be printed, replayed and shrunk. Each simulator
maps fault kinds to injector functions. Each fault has its own random seed, so removing one does not change the others.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import frozen

from graft.sim.rng import SplitMix, stream


@frozen
class Fault:
    """A fault that is injected `delay_us` after its trigger and reverted `for_us` later.

    In the Raft and engine simulators the trigger is the start of the run. Only flows use the fields from `name` on.

    Attributes:
        seed: The seed for the injector's random choices.
        name: The name by which `graft sim --only` selects the fault.
        point: The trigger, as an index into the flow's injection points.
        step: The path of the step that fails.
        times: The number of consecutive attempts that fail.
        member: The target member. If empty, one is chosen at random.
        operation: An operation of `member`, such as `write3`, that triggers the fault instead of `point`.
            With `step`, an effect of that task, such as `crash@3`.
    """

    kind: str
    delay_us: int = 0
    for_us: int = 0
    seed: int = 0
    name: str = ""
    point: int = 0
    step: str = ""
    times: int = 0
    member: str = ""
    operation: str = ""

    def rng(self) -> SplitMix:
        return stream(self.seed, self.kind)


class PowerOff(Exception):
    """Raised to crash a simulated process at the current point."""


Undo = Callable[[], None]
"""A callback that reverts a fault. An injector returns None if there is nothing to revert."""
