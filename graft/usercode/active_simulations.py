"""The flow simulations that are running in this process, where the library looks before it reaches a store.

The simulator fills these lists, so a process that runs no simulation does not have to import it to find them empty.
They are not context variables, because the threads that a task starts would not inherit one.
"""

from __future__ import annotations

from typing import Any, Final

simulations: Final[list[Any]] = []
"""The `graft.sim.flow.cooperation.library_calls.LibraryCalls` of each simulation, the innermost last."""

lifespans: Final[list[str]] = []
"""The lifespans that a simulation is entering or leaving. It stands in for the workers that they would start."""
