"""A check that real tasks are deterministic across processes, which replaying a seed requires.

The guards cannot detect set ordering, `datetime.now()` or nondeterminism inside libraries. So the baseline runs in two
fresh processes with different hash seeds, and the results are compared.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Generator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing import get_context
from typing import Any, Final

from graft.plan import Plan
from graft.plan.actions import PythonAction
from graft.plan.sim_settings import Simulation
from graft.plan.validators import is_validator
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.full import process
from graft.sim.full.environment import RunEnvironment
from graft.sim.full.guards import not_simulated
from graft.sim.full.real_tasks import call_function
from graft.sim.full.tier import TrioTier
from graft.sim.patches import patched
from graft.worker.attempt import RunningAttempt
from graft.worker.failures import StepFailure
from graft.worker.results import encode_result

VARIABLE: Final = "PYTHONHASHSEED"
HASH_SEEDS: Final = ("1", "2")


def check_repeatable(plan: Plan, simulation: Simulation) -> None:
    """Raise `UsageError` for the first task whose result differs between processes."""
    with ExitStack() as pools:
        futures = []
        for seed in HASH_SEEDS:
            with _hash_seed(seed):
                pool = pools.enter_context(ProcessPoolExecutor(1, get_context("spawn")))
                futures.append(pool.submit(_results, plan, simulation))
        first, second = (future.result() for future in futures)
    for (path, one), (_, other) in zip(first, second, strict=False):
        if one != other and not is_validator(path.rpartition("/")[2]):  # a param may have generated fields
            hint = "it may depend on the order of a set (use `sorted`), on `datetime.now()`, or on random numbers"
            raise not_simulated(path, "its result differs between processes", hint)


@contextmanager
def _hash_seed(seed: str) -> Generator[None]:
    """Set the hash seed of processes that start within the block."""
    previous = os.environ.get(VARIABLE)
    os.environ[VARIABLE] = seed
    try:
        yield
    finally:
        if previous is None:
            del os.environ[VARIABLE]
        else:
            os.environ[VARIABLE] = previous


def _results(plan: Plan, simulation: Simulation) -> list[tuple[str, bytes]]:
    """Return the path and result of each task call in a fault-free run."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent handles Ctrl-C
    results: list[tuple[str, bytes]] = []

    async def call(attempt: RunningAttempt, action: PythonAction, environment: RunEnvironment, *others: Any) -> Any:
        value, assignment = await call_function(attempt, action, environment, *others), attempt.assignment
        sandbox = environment.sandbox
        with suppress(StepFailure):  # the worker reports a result that is not valid
            assert sandbox.view is not None
            result = encode_result(value, None, assignment.max_result_bytes)
            results.append((assignment.path, result.replace(bytes(sandbox.view.root), b"")))  # its name is random
        return value

    with patched([(process, "call_function", call)]):
        FlowSimulator.of(plan, simulation, TrioTier)
    return results
