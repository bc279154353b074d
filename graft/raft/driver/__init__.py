"""Execution of the Raft core's effects: `replica` sequences them, and `driver` performs the I/O with Trio.

Exports are lazy, so that the sans-IO half can be used without importing Trio.
"""

from typing import TYPE_CHECKING

from graft.utilities.lazy_imports import lazy_exports

if TYPE_CHECKING:
    from graft.raft.driver.bootstrap import Founding, adopt, is_of_many, sole_member
    from graft.raft.driver.driver import RaftDriver
    from graft.raft.driver.overlay import Overlay
    from graft.raft.driver.state_machine import StateMachine

__all__ = ["Founding", "Overlay", "RaftDriver", "StateMachine", "adopt", "is_of_many", "sole_member"]
__getattr__ = lazy_exports(
    __name__,
    {
        "bootstrap": ["Founding", "adopt", "is_of_many", "sole_member"],
        "overlay": ["Overlay"],
        "driver": ["RaftDriver"],
        "state_machine": ["StateMachine"],
    },
)
