"""The flow simulations that are running in this process, where the library looks before it reaches a store.

This is not a context variable, because the threads that a task starts would not inherit one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from graft.sim.flow.cooperation.library_calls import LibraryCalls

simulations: Final[list[LibraryCalls]] = []  # the innermost last

lifespans: Final[list[str]] = []
"""The lifespans that a simulation is entering or leaving. It stands in for the workers that they would start."""
