"""The flows and faults with which the full tier of `graft sim` searches for planted bugs.

This covers the `runtime` bugs, and those `shipped` and engine bugs that involve a driver, disk, worker or network.
"""

from __future__ import annotations

from typing import Final

from attrs import frozen

from tests.simulators.engine import bugs as engine
from tests.simulators.raft.bugbank import runtime, shipped
from tests.simulators.raft.bugbank.mutation import Bug

LONG: Final = """
graft = 1
name  = "long"

[nodes.pack]
run    = "pack"
effect = "idempotent"

[sim.mock.pack]
latency = "6s"
"""

UNDONE: Final = """
graft = 1
name  = "undone"

[nodes.book]
run    = "book"
effect = "idempotent"
undo   = { run = "unbook" }

[nodes.pay]
needs  = ["book"]
run    = "pay"
effect = "idempotent"
undo   = { run = "refund" }

[nodes.print]
needs  = ["pay"]
run    = "print"
effect = "idempotent"
undo   = { run = "shred" }

[nodes.send]
needs  = ["print"]
run    = "send"
effect = "idempotent"

[sim.mock.send]
fails = { "exit.2" = 0.5 }

[[sim.invariant]]
always = "order('print.undo', 'pay.undo') and order('pay.undo', 'book.undo')"
"""

RACE: Final = """
graft = 1
name  = "race"

[nodes.one]
run = "one"

[nodes.two]
run = "two"

[nodes.three]
run = "three"

[nodes.four]
run = "four"

[sim.mock.one]
fails = { "exit.2" = 0.9 }
"""


@frozen
class MemberHunt:
    """A full-tier search for one bug. Empty `faults` enables all of them."""

    bug: Bug
    faults: tuple[str, ...] = ()
    flow: str = runtime.FLOW


_KNOWN: Final = {bug.name: bug for bug in (*shipped.BUGS, *engine.BUGS)}


def _hunt(name: str, faults: str = "", flow: str = runtime.FLOW) -> MemberHunt:
    return MemberHunt(_KNOWN[name], tuple(faults.split()), flow)


HUNTS: Final[tuple[MemberHunt, ...]] = (
    _hunt("2"),
    _hunt("2d"),
    _hunt("13", "slow_disk new_leader lost_messages"),
    _hunt("14", "slow_disk new_leader lost_messages"),
    _hunt("14d", "slow_disk new_leader lost_messages"),
    _hunt("16", "pause"),
    _hunt("17", "failed_write"),
    _hunt("18", "rotten_entry"),
    _hunt("19", "lost_messages partition"),
    _hunt("21", "crash outage"),
    _hunt("22", "partition", LONG),
    _hunt("25", "lost_messages partition", RACE),
    _hunt("26"),
    _hunt("27", "crash outage"),
    _hunt("28", "step_error", UNDONE),
    _hunt("29", "paused_run"),
    _hunt("30"),
    *(MemberHunt(bug) for bug in runtime.BUGS),
)
