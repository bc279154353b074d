"""Hooks for a Python whose threads inherit context variables, as free-threaded builds do by default.

A pool's thread outlives the step that starts it, and would run the jobs of every later step in that step's context.
"""

from __future__ import annotations

import functools
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, copy_context
from typing import Any

from graft.worker.python.current_step import current, running_step


@functools.cache
def hook_inherited_contexts() -> None:
    """Let no thread inherit a step, and run each job of a `ThreadPoolExecutor` in the context of its own step."""
    if not sys.flags.thread_inherit_context:
        return
    original_start = threading.Thread.start
    original_submit: Callable[..., Any] = ThreadPoolExecutor.submit

    @functools.wraps(original_start)
    def start(thread: threading.Thread) -> None:
        _context_without_step().run(original_start, thread)

    @functools.wraps(original_submit)
    def submit(pool: ThreadPoolExecutor, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        is_remote = type(pool).__module__ == "concurrent.futures.interpreter"  # it pickles the function
        if running_step() is None or is_remote:
            return original_submit(pool, function, *args, **kwargs)
        job = functools.partial(function, *args, **kwargs)
        for_thread = Context()
        for_thread.run(current.set, running_step())  # so that the step owns a new thread
        return for_thread.run(original_submit, pool, _run_job, _context_without_step(), job)

    threading.Thread.start = start  # type: ignore[method-assign, assignment]
    ThreadPoolExecutor.submit = submit  # type: ignore[method-assign, assignment]


def _context_without_step() -> Context:
    context = copy_context()
    context.run(current.set, None)
    return context


def _run_job(context: Context, job: Callable[[], Any]) -> Any:
    for variable, value in copy_context().items():  # as the pool's initializer has set them
        context.run(variable.set, value)
    return context.run(job)
