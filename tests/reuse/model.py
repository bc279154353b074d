"""A plain model of the results that runs hold.

The model takes from Graft only which steps have finished, and which run `--from` or `--only` chose. It computes every
value itself, and shares no code with Graft's tracking of files.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from graft.statuses import GAVE_UP, NOT_SELECTED, REUSED
from tests.reuse.clean_runs import Files, Plan, Result, execute, read_plan
from tests.reuse.flows import Flow, Task
from tests.reuse.harness import UNCERTAIN, WAITING, Observation
from tests.reuse.histories import Command


@dataclass
class Run:
    mode: str
    plan: Plan
    selected: set[Task]  # the tasks that it executes itself
    targets: str = ""  # the node whose result it prints instead of the outputs
    status: str = "new"
    results: dict[Task, Result] = field(default_factory=dict)  # those that stand, so none that was undone
    reused: set[Task] = field(default_factory=set)  # the tasks whose results come from another run
    undone: set[Task] = field(default_factory=set)
    tidied: set[str] = field(default_factory=set)  # the files that its `finally` step has removed
    steps: dict[str, dict] = field(default_factory=dict)  # as in `Observation`


def new_run(flow: Flow, command: Command, files: Files) -> Run:
    node = flow.tasks_of(command.node)
    selections = {
        "": set(flow.tasks),
        "--up-to": flow.with_ancestors(node),
        "--from": flow.with_dependents(node),
        "--only": node,
    }
    targets = command.node if command.option in ("--up-to", "--only") else ""
    return Run(command.mode, read_plan(flow, files), selections[command.option], targets)


def tasks_to_reuse(flow: Flow, command: Command) -> set[Task]:
    """Return the tasks on whose earlier results a new run rests, however indirectly."""
    node = flow.tasks_of(command.node)
    if command.option == "--from":
        return set(flow.tasks) - flow.with_dependents(node)
    return flow.with_ancestors(node) - node if command.option == "--only" else set()


def reuse_results(run: Run, tasks: set[Task], source: Run, runs: list[Run]) -> None:
    """Give `run` the results that `source` has for `tasks`. An older run decides on a condition that it left out."""
    for task in tasks:
        holders = [source]
        if task.step.condition and task not in source.selected:
            holders += [older for older in reversed(runs[: runs.index(source)]) if older.mode == source.mode]
        results = [holder.results[task] for holder in holders if task in holder.results]
        if results:
            run.results[task] = results[0]
            run.reused.add(task)


def apply_observation(flow: Flow, run: Run, observation: Observation) -> set[Task]:
    """Update `run` after a command, and return the tasks that have new results."""
    files = dict(observation.files_before)
    finished = set()
    for task in flow.tasks:
        row = observation.steps.get(task.path)
        if task in run.reused and observation.steps[task.step.node]["reason"] in (REUSED, NOT_SELECTED):
            continue
        run.reused.discard(task)
        if not _has_outcome(row):
            run.results.pop(task, None)
        elif row["ended_at"] != run.steps.get(task.path, {}).get("ended_at"):
            is_cache_hit = row["status"] == "succeeded" and task.label not in observation.labels("run")
            result = execute(flow, run.plan, run.mode, task, run.results, files)
            run.results[task] = replace(result, is_cache_hit=is_cache_hit)
            run.undone.discard(task)
            finished.add(task)

    if "tidy" in observation.labels("run"):
        run.tidied |= files.keys() & flow.cleanup.files
    last_calls = {label: kind for kind, label in observation.calls}
    for task in flow.tasks:
        if last_calls.get(task.label) == "undo":
            run.results.pop(task, None)
            run.undone.add(task)
    run.steps = observation.steps
    run.status = {0: "succeeded", WAITING: "waiting", -9: "interrupted"}.get(observation.exit_code, "failed")
    if parked := parked_steps(observation):
        run.status = "parked"
    if parked - {task.path for task in flow.tasks} or observation.exit_code == UNCERTAIN:
        run.status = "blocked"  # No command of a history continues such a run.
    return finished


def parked_steps(observation: Observation) -> set[str]:
    return {path for path, row in observation.steps.items() if (row["reason"] or "").startswith(GAVE_UP)}


def _has_outcome(row: dict | None) -> bool:
    if row is None:
        return False
    return row["status"] == "succeeded" or (row["status"] == "skipped" and "`when`" in row["reason"])
