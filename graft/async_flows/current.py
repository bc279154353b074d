"""The async flow that the calling code belongs to. Every call of a task checks it, so this module imports nothing."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from graft.async_flows.specs import Annotation
    from graft.async_flows.step_loop import StepLoop

running: ContextVar[StepLoop | None] = ContextVar("graft_async_flow", default=None)
"""The loop of the flow whose function is running, or None. It is set in the context of each of the flow's tasks."""

annotation: ContextVar[Annotation | None] = ContextVar("graft_step_annotation", default=None)
"""The description that an agent gives the steps which are created in this context."""


def running_loop() -> StepLoop:
    """Return the loop of the running flow, which the caller knows to exist."""
    loop = running.get()
    assert loop is not None, "the caller is not in an async flow"
    return loop
