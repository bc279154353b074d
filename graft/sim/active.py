"""The flow simulations that are running in this process, where the library looks before it reaches a store.

This is not a context variable, because the threads that a task starts would not inherit one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from graft.sim.flow.cooperation.library_calls import LibraryCalls

simulations: Final[list[LibraryCalls]] = []  # the innermost last
