"""A plain model of the results that runs hold, and of the results of a clean run.

The model takes from Graft only which steps have finished, and which run `--from` or `--only` chose. It computes every
value itself, and shares no code with Graft's tracking of files.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from graft.statuses import NOT_SELECTED, REUSED
from tests.reuse.flows import Flow, Step, Task
from tests.reuse.harness import Files, Observation
from tests.reuse.histories import Command

Plan = dict[Step, str]
"""The version of each step's definition."""


@dataclass(frozen=True)
class Result:
    """The result of a task, with all that went into it."""

    value: str | None  # None if its condition was false
    version: str
    seen: dict[str, str | None]  # the files that it read, where None is a missing file
    left: dict[str, str | None]  # the files that it wrote or removed
    parents: dict[Task, Result]
    is_cache_hit: bool = False

    @property
    def lineage(self) -> tuple:
        """A value that is equal for two results if nothing upstream differs, so that their cache keys must be too."""
        return (self.value, frozenset((task, parent.lineage) for task, parent in self.parents.items()))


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
    steps: dict[str, dict] = field(default_factory=dict)  # as in `Observation`


def read_plan(flow: Flow, files: Files) -> Plan:
    return {step: re.findall(rf"{step.name}\.v\d", files[step.definition_file])[0] for step in flow.steps}


def clean_results(flow: Flow, run: Run, files: Files) -> dict[Task, Result]:
    """Return the results of a whole run, from nothing but `files` and the plan and param of `run`."""
    files = dict(files)
    results: dict[Task, Result] = {}
    for task in flow.tasks:
        results[task] = _execute(flow, run, task, results, files)
    return results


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
            holders += [older for older in reversed(runs[: runs.index(source)]) if older.mode == run.mode]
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
            run.results[task] = _execute(flow, run, task, run.results, files, is_cache_hit=is_cache_hit)
            run.undone.discard(task)
            finished.add(task)

    last_calls = {label: kind for kind, label in observation.calls}
    for task in flow.tasks:
        if last_calls.get(task.label) == "undo":
            run.results.pop(task, None)
            run.undone.add(task)
    run.steps = observation.steps
    run.status = "interrupted" if observation.exit_code < 0 else ("failed" if observation.exit_code else "succeeded")
    return finished


def _has_outcome(row: dict | None) -> bool:
    if row is None:
        return False
    return row["status"] == "succeeded" or (row["status"] == "skipped" and "`when`" in row["reason"])


def _execute(
    flow: Flow, run: Run, task: Task, results: dict[Task, Result], files: Files, *, is_cache_hit: bool = False
) -> Result:
    """Return the result that the code in `sources.py` gives, and apply its writes to `files`."""
    step = task.step
    version = run.plan[step]
    parents = {parent: results[parent] for parent in flow.parents(task) if parent in results}
    if not _condition_holds(step, run.mode, results):
        return Result(None, version, {}, {}, parents)

    seen = {file: files.get(file) for file in (step.code_file, task.source_file) if file}
    left = {}
    inputs = []
    if step.code_file:
        inputs.append(files[step.code_file].split('"')[1])
    if step.source:
        inputs.append(files[task.source_file].strip())
    if step.reads_param:
        inputs.append(run.mode)
    for link in step.links:
        if link.opens_originals:
            contents = {source.output_file: files.get(source.output_file) for source in link.source.tasks}
            seen |= contents
            inputs.append("+".join(str(content).strip() for content in contents.values()))
            if link.cleanup == "rm":
                left |= dict.fromkeys(contents)
            if link.cleanup == "sed":
                left |= {file: f"{str(content).strip()} \n" for file, content in contents.items()}
        elif link.kind != "order":
            inputs.append(_joined_values(link.source, results))
    if step.reads_state:
        parents |= {updater: results[updater] for updater in flow.updaters if updater in results}
        inputs.append(state_notes(flow, results))

    value = f"{version}{task.item}({','.join(inputs)})"
    if step.output:
        left[task.output_file] = f"{value}\n"
    for file, content in left.items():
        if content is None:
            files.pop(file, None)
        else:
            files[file] = content
    return Result(value, version, seen, left, parents, is_cache_hit)


def state_notes(flow: Flow, results: dict[Task, Result]) -> str:
    return "+".join(sorted(results[task].value for task in flow.updaters if task in results))


def _condition_holds(step: Step, mode: str, results: dict[Task, Result]) -> bool:
    if step.condition == "result":
        return "B" not in _joined_values(step.links[0].source, results)
    return step.condition != "param" or mode == "x"


def _joined_values(step: Step, results: dict[Task, Result]) -> str:
    values = [results[task].value if task in results else "unfinished" for task in step.tasks]
    return "+".join(value or "none" for value in values)
