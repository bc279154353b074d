"""Installation of the hooks that make Python's libraries aware of steps."""

from __future__ import annotations

import functools

from graft.worker.debugging.breakpoints import hook_pdb
from graft.worker.pools.hooks import hook_pools
from graft.worker.processes.hooks import hook_processes
from graft.worker.python.inherited_contexts import hook_inherited_contexts
from graft.worker.python.subinterpreters import hook_interpreters


@functools.cache
def hook_libraries() -> None:
    """Install the hooks. Code outside steps is unaffected."""
    hook_inherited_contexts()  # first, because the others must still see the step
    hook_processes()
    hook_pools()
    hook_interpreters()
    hook_pdb()
