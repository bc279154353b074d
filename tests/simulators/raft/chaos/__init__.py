"""Fault injectors for the Raft simulator, with one module per fault class.

In the liveness phase nothing is injected or reverted, so faults outside the healed core are permanent.

Faults that destroy synced data (`disk.rot`, `disk.misdirected`, `disk.rolled_back`, `disk.fsync`, `process.wipe`) are
injected only while every voter set keeps an intact majority, which is the limit of what the protocol tolerates.

`World.fired` counts the faults that had an effect, for the coverage check in `tests.simulators.raft.sweep`.
"""

from tests.simulators.raft.chaos.processes import FUSES
from tests.simulators.raft.chaos.table import INJECTORS, inject

__all__ = ["FUSES", "INJECTORS", "inject"]
