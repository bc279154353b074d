"""Invariants of the order workload, checked against the steps' own records (`evidence.py`).

- A step with `effect = "once"` takes effect once per idempotency key.
- Pools and concurrency keys never exceed their limits. A slot is held at least from a holder's first line to its last.
- An unsuccessful run undoes exactly its effects, in reverse order. A successful run undoes nothing.
- `finally` runs last.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

from graft.api.runs import EventView
from tests.chaos.evidence import Execution
from tests.chaos.flows import LICENSES, ORDER_TABLE, tasks_of_order

UNDO: Final = ".undo"
TASKS: Final = tasks_of_order()
STAGES: Final = [*TASKS, *(name + UNDO for name in reversed(TASKS)), *ORDER_TABLE["finally"]]
"""The nodes of an order in sequence. All steps of a stage finish before the next stage starts."""

POOLS: Final = ORDER_TABLE["resources"] | {"cluster.license": LICENSES}
ORDERS_OF_A_SHOP: Final[int] = ORDER_TABLE["concurrency"]["limit"]


def check_orders(evidence: Sequence[Execution], statuses: Mapping[str, str], shops: Mapping[str, int]) -> list[str]:
    """Return all violations, given each order's final status and concurrency key (`shops`)."""
    violations = [*done_twice(evidence), *over_limits(evidence, shops)]
    for run_id, of_run in grouped(evidence, lambda execution: execution.run_id).items():
        violations += [*out_of_order(of_run), *not_undone(of_run, statuses[run_id]), *without_finally(of_run)]
    return violations


def done_twice(evidence: Iterable[Execution]) -> list[str]:
    once = [
        execution
        for execution in evidence
        if execution.did is not None and TASKS.get(execution.node, {}).get("effect") == "once"
    ]
    return [
        f"{key} happened {len(times)} times: {times}"
        for key, times in grouped(once, lambda execution: execution.key).items()
        if len(times) > 1
    ]


def over_limits(evidence: Sequence[Execution], shops: Mapping[str, int]) -> list[str]:
    violations = []
    for pool, limit in POOLS.items():
        users = [execution for execution in evidence if pool in uses(execution.node)]
        violations += over_limit(f"pool {pool}", limit, users, lambda execution: execution.first)
    for name, node in TASKS.items():
        if "concurrency" in node:
            steps = [execution for execution in evidence if execution.node == name]
            violations += over_limit(
                f"key of {name}", node["concurrency"]["limit"], steps, lambda execution: execution.key
            )
    for shop, of_shop in grouped(evidence, lambda execution: shops[execution.run_id]).items():
        violations += over_limit(f"shop {shop}", ORDERS_OF_A_SHOP, of_shop, lambda execution: execution.run_id)
    return violations


def over_limit(what: str, limit: int, evidence: Iterable[Execution], holder: Callable[[Execution], Any]) -> list[str]:
    """Report the first time that more than `limit` holders overlap. `holder` maps an execution to its holder."""
    timeline = []
    for who, times in grouped(evidence, holder).items():
        timeline.append((min(interval.first for interval in times), 0, who, times))
        timeline.append((max(interval.last for interval in times), 1, who, times))
    holding: dict[Any, list[Execution]] = {}
    for _, is_end, who, times in sorted(timeline, key=lambda event: event[:2]):
        if is_end:
            del holding[who]
            continue
        holding[who] = times
        if len(holding) > limit:
            return [f"{what}: {len(holding)} at once, and the limit is {limit}: {list(holding.values())}"]
    return []


def out_of_order(of_run: Sequence[Execution]) -> list[str]:
    """Report steps that started before the previous stage finished."""
    stages = grouped(of_run, lambda execution: STAGES.index(execution.node))
    return [
        f"{after[0].step} began before {before[0].step} had ended: {before} {after}"
        for (_, before), (_, after) in pairwise(sorted(stages.items()))
        if max(execution.last for execution in before) > min(execution.first for execution in after)
    ]


def not_undone(of_run: Sequence[Execution], status: str) -> list[str]:
    """Report missing undos in an unsuccessful run, or any undo in a successful one."""
    undos = [execution for execution in of_run if execution.undoes]
    if status == "succeeded":
        return [f"{undo.undoes} was undone, and its run has succeeded: {undo}" for undo in undos]
    undone = {undo.undoes for undo in undos if undo.did is not None}
    return [
        f"{execution.key} was left behind by a run that {status}: {execution}"
        for execution in of_run
        if execution.node in TASKS and execution.did is not None and execution.key not in undone
    ]


def without_finally(of_run: Sequence[Execution]) -> list[str]:
    has_run = any(execution.node in ORDER_TABLE["finally"] and execution.did is not None for execution in of_run)
    return [] if has_run else [f"{of_run[0].run_id} ended without its finally: {of_run}"]


def undone_for_nothing(evidence: Iterable[Execution], events: Iterable[EventView]) -> list[str]:
    """Report undos of steps that had no effect, because they never started or every attempt failed cleanly."""
    steps: defaultdict[str, list[str]] = defaultdict(list)
    for event in events:
        steps[f"{event.run_id}:{event.path}"].append(event.what)
    return [
        f"{execution.undoes} had done nothing, and was undone: {steps[execution.undoes]} {execution}"
        for execution in evidence
        if execution.undoes and not may_have_happened(steps[execution.undoes])
    ]


def may_have_happened(statuses: Sequence[str]) -> bool:
    """Return whether any attempt ended other than with an error raised by the step."""
    return any(before == "running" and after not in ("failed", "backing_off") for before, after in pairwise(statuses))


def uses(node: str) -> Mapping[str, int]:
    """Return the pool slots that an attempt uses."""
    name, is_undo, _ = node.partition(UNDO)
    task = TASKS.get(name, {})
    if is_undo:
        task = task["undo"]
    return task.get("uses", {}) if isinstance(task, dict) else {}  # a string is only a function name


def grouped(evidence: Iterable[Execution], key: Callable[[Execution], Any]) -> dict[Any, list[Execution]]:
    groups: defaultdict[Any, list[Execution]] = defaultdict(list)
    for execution in evidence:
        groups[key(execution)].append(execution)
    return dict(groups)
