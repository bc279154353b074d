"""Hooks that attribute the work of pools to the step that submitted it.

A pool that user code creates is shared as it would be between threads, so its size limits all steps together. joblib's
hidden, process-wide executor cannot be shared: any failed `Parallel` call kills its workers, and they would keep an
earlier run's modules and directory. Each step therefore gets its own.
"""

from __future__ import annotations

import functools
import os
import threading
from collections.abc import Callable
from typing import Any

from graft.worker.pools.ownership import owned_by_pool, pools_of
from graft.worker.processes.hooks import owning_step
from graft.worker.python.current_step import PythonStep, call_for_step, calling_step
from graft.worker.python.import_hooks import when_imported


def hook_pools() -> None:
    """Patch each library once it is imported."""
    when_imported("concurrent.futures.thread", _patch_thread_executor)
    when_imported("concurrent.futures.process", _patch_process_executor)
    when_imported("multiprocessing.pool", _patch_multiprocessing)
    when_imported("joblib.executor", _patch_joblib)
    for loky in ("loky", "joblib.externals.loky"):
        when_imported(f"{loky}.process_executor", _patch_process_executor)
        when_imported(f"{loky}.reusable_executor", _patch_loky)


def _in_steps(owner: type, name: str, hook: Callable[..., Any], exempt: tuple[type, ...] = ()) -> None:
    """Replace a method with `hook(step, method, self, ...)` for the calls that steps make, except in forks."""
    method = getattr(owner, name, None)
    if method is None:  # an unknown version of the library: its workers remain ordinary subprocesses
        return
    function = getattr(method, "__func__", method)

    @functools.wraps(function)
    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        step = None if isinstance(self, exempt) else owning_step()
        if step is None or step.pid != os.getpid():
            return function(self, *args, **kwargs)
        return hook(step, function, self, *args, **kwargs)

    setattr(owner, name, call if function is method else classmethod(call))


def _patch_thread_executor(module: Any) -> None:
    original = module.ThreadPoolExecutor.submit

    @functools.wraps(original)
    def submit(self: Any, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        is_remote = type(self).__module__ == "concurrent.futures.interpreter"  # it pickles the function
        if (step := calling_step()) is not None and not is_remote:
            function = functools.partial(call_for_step, step, function)
        return original(self, function, *args, **kwargs)

    module.ThreadPoolExecutor.submit = submit


def _patch_process_executor(module: Any) -> None:
    def submit(step: PythonStep, method: Any, pool: Any, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        if step.is_called and pool in pools_of(step).executors:
            return method(pool, function, *args, **kwargs)
        job = _job(step, function)
        with owned_by_pool(pool, step):
            return method(pool, job, *args, **kwargs)

    _in_steps(module.ProcessPoolExecutor, "submit", submit)
    _in_steps(module.ProcessPoolExecutor, "__enter__", _enter)


def _patch_multiprocessing(module: Any) -> None:
    def create(step: PythonStep, method: Any, pool: Any, /, *args: Any, **kwargs: Any) -> None:
        if step.is_called:
            pools_of(step)  # so that the forks know this step
        with owned_by_pool(pool, step):
            method(pool, *args, **kwargs)

    def submit(step: PythonStep, method: Any, pool: Any, /, func: Any, *args: Any, **kwargs: Any) -> Any:
        return method(pool, _job(step, func), *args, **kwargs)

    def submit_chunks(step: PythonStep, method: Any, pool: Any, number: int, func: Any, /, *args: Any) -> Any:
        return method(pool, number, _job(step, func), *args)

    hooks: dict[str, Callable[..., Any]] = {
        "__init__": create,
        "__enter__": _enter,
        "apply_async": submit,
        "_guarded_task_generation": submit_chunks,  # all variants of `map`, once per chunk instead of per item
    }
    for name, hook in hooks.items():
        _in_steps(module.Pool, name, hook, exempt=(module.ThreadPool,))


def _job(step: PythonStep, function: Any) -> Any:
    return pools_of(step).wrap(function) if step.is_called else function


def _enter(step: PythonStep, method: Any, pool: Any) -> Any:
    if step.is_called:
        pools_of(step).scoped.add(pool)
    return method(pool)


def _patch_loky(module: Any) -> None:
    hook = _with_step_globals(module, ("_executor", "_executor_kwargs"))
    _in_steps(module._ReusablePoolExecutor, "get_reusable_executor", hook)


def _patch_joblib(module: Any) -> None:
    _in_steps(module.MemmappingExecutor, "get_memmapping_executor", _with_step_globals(module, ("_executor_args",)))


def _with_step_globals(module: Any, names: tuple[str, ...]) -> Callable[..., Any]:
    """Return a hook during which the globals `names` have values that are private to the step, and initially None."""
    variables = vars(module)
    lock = variables.get("_executor_lock") or threading.RLock()

    def hook(step: PythonStep, method: Any, /, *args: Any, **kwargs: Any) -> Any:
        if not step.is_called:  # a module-level executor is shared
            return method(*args, **kwargs)
        pools = pools_of(step)
        with lock:
            shared = {name: variables.get(name) for name in names}
            variables.update({name: pools.globals.get((module.__name__, name)) for name in names})
            try:
                return method(*args, **kwargs)
            finally:
                pools.globals.update({(module.__name__, name): variables[name] for name in names})
                if (executor := variables.get("_executor")) is not None:
                    pools.executors.add(executor)
                variables.update(shared)

    return hook
