"""The expected results and files of a clean run of a generated flow.

Like `flows.py` and `sources.py`, this depends on neither Graft nor the harness, so it can judge a run anywhere.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass
from pathlib import Path

from tests.reuse.flows import VARIABLE, Flow, Step, Task

Files = dict[str, str]
"""The contents of files, by name. A directory counts as one file: the concatenation of its files, if it has any.

The inherited variable is among them too, if it is set.
"""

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


def read_files(directory: Path) -> Files:
    """Return the files of the project in `directory`, and its sources outside."""
    paths = [*directory.iterdir(), *directory.glob("work/*")]
    files = {str(file.relative_to(directory)): file.read_text() for file in paths if file.is_file()}
    for file in sorted([*directory.glob("*.d/*"), *directory.parent.glob("outside/*.d/*")]):
        files[file.parent.name] = files.get(file.parent.name, "") + file.read_text()
    return files


def read_plan(flow: Flow, files: Files) -> Plan:
    return {step: re.findall(rf"{step.name}\.v\d", files[step.definition_file])[0] for step in flow.steps}


def clean_run(flow: Flow, plan: Plan, mode: str, files: Files) -> tuple[dict[Task, Result], Files]:
    """Return the results of a whole run that starts with `files`, and the files after it."""
    files = dict(files)
    results: dict[Task, Result] = {}
    for task in flow.tasks:
        results[task] = execute(flow, plan, mode, task, results, files)
    for file in flow.cleanup.files if flow.cleanup else ():
        del files[file]
    return results, files


def expected_output(step: Step, results: dict[Task, Result]) -> str | list[str]:
    """Return the flow's output for `step`, in the form of `comparable`."""
    values = [results[task].value or "none" for task in step.tasks]
    if step.declares_output:
        lines = [line for value in values for line in output_content(step, value).splitlines(keepends=True)]
        values = [hashlib.sha256(line.encode()).hexdigest() for line in lines]
    return values if step.is_map or step.output == "directory" else values[0]


def comparable(output: object) -> object:
    """Return an output of a run, with the digest in place of each stored file."""
    if isinstance(output, list):
        return [comparable(item) for item in output]
    return output["sha256"] if isinstance(output, dict) else output or "none"


def output_content(step: Step, value: str) -> str:
    has_second_file = step.output == "directory" and re.search("[By]", value)
    return f"{value}\nmore\n" if has_second_file else f"{value}\n"


def as_text(content: str | None) -> str:
    return "+".join(str(content).split())


def execute(flow: Flow, plan: Plan, mode: str, task: Task, results: dict[Task, Result], files: Files) -> Result:
    """Return the result that the code in `sources.py` gives, and apply its writes to `files`."""
    step = task.step
    version = plan[step]
    parents = {parent: results[parent] for parent in flow.parents(task) if parent in results}
    if not _condition_holds(step, mode, results):
        return Result(None, version, {}, {}, parents)

    seen = {file: files.get(file) for file in (step.code_file, task.source_file) if file}
    left = {}
    inputs = []
    if step.code_file:
        inputs.append(files[step.code_file].split('"')[1])
    if step.source:
        inputs.append(as_text(files[task.source_file]))
    if step.reads_param:
        inputs.append(mode)
    for link in step.links:
        if link.opens_originals:
            contents = {source.output_file: files.get(source.output_file) for source in link.source.tasks}
            seen |= contents
            inputs.append("+".join(map(as_text, contents.values())))
            if link.cleanup == "rm":
                left |= dict.fromkeys(contents)
            if link.cleanup == "sed":
                left |= {file: f"{str(content).strip()} \n" for file, content in contents.items()}
        elif link.kind != "order":
            inputs.append(_joined_values(link.source, results))
    if step.reads_state:
        parents |= {updater: results[updater] for updater in flow.updaters if updater in results}
        inputs.append(state_notes(flow, results))
    if step.reads_variable:
        # It is not `seen`, because a changed variable makes no step stale. It only rules out a cache hit.
        inputs.append(files.get(VARIABLE, "unset"))
    sharing = step.sharing
    if sharing and sharing.reads:
        inputs.append(as_text(files.get(sharing.file)))
    built = sorted(file for file in files if file.startswith("work/"))
    if sharing and sharing.packs:
        inputs.append(as_text("".join(files[file] for file in built)))

    value = f"{version}{task.item}({','.join(inputs)})"
    if sharing and sharing.empties:
        left |= dict.fromkeys(built)
    if sharing and sharing.adds_asset:
        left[f"work/{step.name}.{as_text(files[task.source_file])}"] = "asset\n"
    if sharing and sharing.write:
        kept = files.get(sharing.file, "") if sharing.write == ">>" and not sharing.empties else ""
        left[sharing.file] = f"{kept}{value}\n"
    if sharing and sharing.removes:
        left[sharing.file] = None
    if step.output:
        left[task.output_file] = output_content(step, value)
    if step.cleanup:
        left |= {file: None for file in step.cleanup.files if file in files}
    for file, content in left.items():
        if content is None:
            files.pop(file, None)
        else:
            files[file] = content
    return Result(value, version, seen, left, parents)


def state_notes(flow: Flow, results: dict[Task, Result]) -> str:
    return "+".join(sorted(results[task].value for task in flow.updaters if task in results))


def _condition_holds(step: Step, mode: str, results: dict[Task, Result]) -> bool:
    if step.condition == "result":
        return "B" not in _joined_values(step.links[0].source, results)
    return step.condition != "param" or mode == "x"


def _joined_values(step: Step, results: dict[Task, Result]) -> str:
    values = [results[task].value if task in results else "unfinished" for task in step.tasks]
    return "+".join(as_text(output_content(step, value or "none")) for value in values)
