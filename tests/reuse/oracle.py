"""The judgement of each command: the promise must hold, and nothing may rerun, be refused or be warned of needlessly.

No warning excuses a wrong cache hit. One about a kept step excuses only that step, and the results computed from it.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass

from graft.engine.possible_effects import NOT_UNDONE, UNRESOLVED
from graft.statuses import NOT_SELECTED, REUSED
from tests.reuse import model
from tests.reuse.clean_runs import (
    Files,
    Result,
    as_text,
    clean_run,
    comparable,
    expected_output,
    output_content,
    read_plan,
    state_notes,
)
from tests.reuse.flows import BY_PRODUCTS, ITEMS, VARIABLE, Flow, Task
from tests.reuse.harness import UNCERTAIN, WAITING, Observation
from tests.reuse.histories import Command
from tests.reuse.model import Run
from tests.reuse.staleness import Staleness

REFUSED = 2
STALE_RERUN = "stale, so it runs again"
OVERWRITTEN_EDIT = re.compile(r": (.*) had been edited, and (?:was|were) overwritten")
FILE_NAME = re.compile(r"\b(?:in|out|code)\d[ab]?\.(?:src|txt|sh|py|d)\b")
STEP_PATH = re.compile(r"\b(?:(?:group|subflow)\d(?:/step\d)?|step\d(?:\[[ab]\])?)(?![\w.]\w)")


class Violation(AssertionError):
    """A command that did something wrong. `kind` classifies it for the summary of a sweep."""

    def __init__(self, kind: str, detail: str) -> None:
        super().__init__(f"{kind}: {detail}")
        self.kind = kind


@dataclass(frozen=True)
class Message:
    """The steps and files that a warning or an error names, apart from those in the command that it suggests."""

    text: str
    paths: set[str]
    files: set[str]
    names_all_files: bool

    @classmethod
    def parse(cls, text: str) -> Message:
        prose = re.sub(r"`(?:graft |--)[^`]*`", "", text)
        # The step that has changed a file is not the one that is stale.
        prose = re.sub(r"(changed|removed) by \S+", "changed", prose)
        paths = set(STEP_PATH.findall(prose))
        files = set(FILE_NAME.findall(prose))
        if "other item" in prose:
            # The message counts the other item of the map, and does not say which of its files has changed.
            paths |= {re.sub(r"\[.\]", f"[{item}]", path) for path in paths for item in ITEMS}
            return cls(text, paths, files, names_all_files=False)
        return cls(text, paths, files, names_all_files=True)

    @property
    def is_doubt(self) -> bool:
        """Whether it is about a step with a gap, and so names only one of the files that the step may have read."""
        return " may read," in self.text

    def names(self, task: Task) -> bool:
        return bool(self.paths & _names(task))

    def covers(self, files: set[str]) -> bool:
        """Return whether the message can be about one of `files`."""
        return bool(files & self.files if self.names_all_files else files)


def _depends_on_mode(flow: Flow, tasks: set[Task]) -> bool:
    """Return whether the param may decide the result of one of `tasks`. A sub-flow always gets it."""
    steps = {other.step for task in flow.with_ancestors(tasks) for other in flow.tasks_of(task.step.node)}
    return any(step.reads_param or step.condition == "param" or step.scope.startswith("subflow") for step in steps)


def _names(task: Task) -> set[str]:
    return {task.path, task.step.path, task.step.node}


def _is_unseen(task: Task) -> bool:
    """Return whether Graft can know of a task's inputs only that they are somewhere in the project."""
    return task.step.has_gap and task.step.has_unnamed_inputs


class Oracle:
    """The judge of the commands of one history, in order."""

    def __init__(self, flow: Flow, edit_style: str) -> None:
        self._flow = flow
        self._edit_style = edit_style
        self._runs: dict[str, Run] = {}
        self._cache = {task: set() for task in flow.tasks}  # the lineages of the results that the cache must have
        self._writes: list[tuple[str, str, str | None]] = []  # the run, the file and its content, in order
        self._edited: set[str] = set()  # the outputs that the history has overwritten
        self._setting: str | None = None  # of the inherited variable in the previous command
        self._last_run: tuple[str, Files] | None = None  # the param and the files after a whole, successful run
        self._equal_runs = 0  # how many such runs directly precede the current one, without a change since

    def is_applicable(self, command: Command) -> bool:
        """Return whether the run is in the state that the history assumes. It may have been refused, for example."""
        if command.verb == "run":
            return True
        statuses = {
            "retry": ("failed", "succeeded") if command.node else ("failed", "parked"),
            "resume": ("interrupted",),
            "upgrade": ("failed", "succeeded", "interrupted", "parked"),
            "approve": ("waiting",),
            "release": ("waiting",),
        }
        run = self._runs.get(command.run_id)
        if run is None or run.status not in statuses[command.verb]:
            return False
        return not command.node or run.steps[command.node]["started_at"] is not None

    def check(self, command: Command, observation: Observation) -> None:
        """Raise Violation if the command misbehaved."""
        if observation.exit_code == REFUSED:
            self._check_refusal(command, observation)
            return
        flow = self._flow
        run = self._prepare_run(command, observation)
        staleness = Staleness(flow, run, command, observation.files_before)
        finished = model.apply_observation(flow, run, observation)
        # A warning comes too late once the approval has counted.
        lines = observation.stderr.partition(f"approved {command.run_id}")[0].splitlines()
        # The notice about a step that may have taken effect says nothing about stale results.
        lines = [line for line in lines if UNRESOLVED not in line and NOT_UNDONE not in line]
        lines = [line for line in lines if line.lstrip().startswith("warning:")]
        warnings = [Message.parse(line) for line in lines if not OVERWRITTEN_EDIT.search(line)]

        _check_exit_code(flow, command, observation, staleness, finished)
        self._check_reruns(command, observation, run, staleness, finished)
        if flow.theme in BY_PRODUCTS:
            self._check_by_product(observation, run)
        self._check_third_run(command, observation, run)
        for warning in warnings:
            _check_warning(warning, staleness, finished)
        self._edited |= {file for file, text in observation.files_before.items() if "junk" in text}
        for match in filter(None, map(OVERWRITTEN_EDIT.search, lines)):
            if not any(file in match[1] for file in self._edited):
                raise Violation("needless warning", match.string)
        if observation.exit_code == 0:
            _check_outputs(flow, command, observation, run)
            for task, files in _find_culprits(flow, command, run, observation):
                self._check_culprit(command, staleness, warnings, task, files)
                if command.stale != "keep" and self._is_overwritten(command, observation, files):
                    raise Violation("missing refusal", f"another run has overwritten a file of {task.path}")
        for task in finished & run.results.keys():
            self._writes += [(command.run_id, file, text) for file, text in run.results[task].left.items()]

    def _is_overwritten(self, command: Command, observation: Observation, files: set[str]) -> bool:
        """Return whether one of `files` was last written by another run, and is still as that run left it."""
        last = {file: (run_id, text) for run_id, file, text in self._writes if file in files and text is not None}
        return any(
            run_id != command.run_id and text == observation.files_before.get(file)
            for file, (run_id, text) in last.items()
        )

    def _prepare_run(self, command: Command, observation: Observation) -> Run:
        flow = self._flow
        if command.verb != "run":
            run = self._runs[command.run_id]
            if command.verb == "upgrade":
                run.plan = read_plan(flow, observation.files_before)
            return run

        run = model.new_run(flow, command, observation.files_before)
        tasks = model.tasks_to_reuse(flow, command)
        if match := re.search(r"(?:reusing .* from|undone in) run (run-\d+)", observation.stderr):
            source = self._runs[match[1]]
            if source.mode != run.mode and _depends_on_mode(flow, tasks):
                raise Violation("wrong result", f"{match[1]} has another param")
            undone = {other for task in source.undone & tasks for other in flow.tasks_of(task.step.node)}
            redone = flow.with_dependents(undone) if command.option == "--from" else set()
            run.selected |= redone
            model.reuse_results(run, tasks - redone, source, list(self._runs.values()))
        if command.option == "--from" and STALE_RERUN in observation.stderr:
            self._add_stale_tasks(run, tasks - run.selected, observation)
        self._runs[command.run_id] = run
        return run

    def _add_stale_tasks(self, run: Run, tasks: set[Task], observation: Observation) -> None:
        """Select those of `tasks` that `--from` has not reused, which must have no effect."""
        for task in tasks:
            if observation.steps[task.step.node]["reason"] not in (REUSED, NOT_SELECTED):
                result = run.results.pop(task, None)
                if task.step.effect not in ("cached", "pure") and result and result.value is not None:
                    raise Violation("needless rerun", f"--from has repeated {task.path}")
                run.reused.discard(task)
                run.selected.add(task)

    def _check_reruns(
        self, command: Command, observation: Observation, run: Run, staleness: Staleness, finished: set[Task]
    ) -> None:
        uses_cache = command.verb == "run" and command.option in ("", "--up-to")
        if (setting := observation.files_before.get(VARIABLE)) != self._setting:  # It counts for every step.
            self._setting = setting
            self._cache = {task: set() for task in self._flow.tasks}
        # These depend on the whole project. They only have to hit in the third equal run.
        imprecise = self._flow.with_dependents([task for task in self._flow.tasks if task.step.has_gap])
        for task in self._flow.tasks:
            count = observation.labels("run").count(task.label)
            if count > (task in staleness.may_run):
                raise Violation("needless rerun", f"{task.path} ran {count} times")
            result = run.results.get(task)
            if task not in finished or result is None:
                continue
            if result.is_cache_hit and task.step.effect != "cached":
                raise Violation("wrong result", f"{task.path} succeeded without running")
            if count and task.step.effect == "cached" and not task.step.sharing and task not in imprecise:
                is_intact = all(observation.files_before.get(file) == text for file, text in result.left.items())
                if uses_cache and is_intact and result.lineage in self._cache[task]:
                    raise Violation("needless rerun", f"{task.path} missed the cache")
                # A step that only needs this one depends on its whole record, which lists the files that it removed.
                if task.step.output == "directory" and result.lineage in self._cache[task]:
                    for later in self._flow.with_dependents([task]) - {task}:
                        self._cache[later].clear()
                # Unnamed inputs are not part of the key, so a result for other contents replaces the entry.
                if task.step.has_unnamed_inputs:
                    self._cache[task].clear()
                # The key of a step that follows a reused one may lack that step's key. Its entry replaces the other.
                if run.reused:
                    self._cache[task].discard(result.lineage)
                else:
                    self._cache[task].add(result.lineage)

    def _check_by_product(self, observation: Observation, run: Run) -> None:
        """Check that hits leave the shared file as the steps would."""
        file = BY_PRODUCTS[self._flow.theme]
        expected = observation.files_before.get(file)
        for task in filter(run.results.__contains__, self._flow.tasks):
            expected = run.results[task].left.get(file, expected)
        if observation.files_after.get(file) != expected:
            raise Violation(
                "wrong result", f"expected {file} to be {expected}, got {observation.files_after.get(file)}"
            )

    def _check_third_run(self, command: Command, observation: Observation, run: Run) -> None:
        """Check that a by-product or a gap costs only one further miss."""
        is_repeated = self._last_run == (command.mode, observation.files_before)
        self._equal_runs = self._equal_runs + 1 if is_repeated else 0
        is_new = command.verb == "run" and not command.option
        is_whole = is_new and observation.exit_code == 0 and not command.fault
        self._last_run = (command.mode, observation.files_after) if is_whole else None
        # In a run that leaves out the step that has changed the file, it is a product, which must be rebuilt.
        if self._equal_runs < 2 or not is_new:
            return
        has_gap = any(step.has_gap for step in self._flow.steps)
        if self._flow.theme in BY_PRODUCTS:
            # Only a trace can tell which of the files are the step's to restore.
            if has_gap or not all(step.sharing.is_restorable for step in self._flow.steps[:-1]):
                return
        elif not has_gap or self._flow.cleanup or any(step.cleanup for step in self._flow.steps):
            return
        for task, result in run.results.items():
            is_skipped = run.steps.get(task.path, {}).get("status") == "skipped"
            if task.step.effect == "cached" and not (result.is_cache_hit or is_skipped):
                raise Violation("needless rerun", f"{task.path} missed the cache in the third equal run")

    def _check_culprit(
        self, command: Command, staleness: Staleness, warnings: list[Message], task: Task, files: set[str]
    ) -> None:
        """Check that Graft dealt with a task that made a successful run differ from a clean one, because of `files`."""
        cause = f"{task.path} is stale because of {', '.join(sorted(files)) or 'its definition'}"
        changed = staleness.changed_files(task)
        run = self._runs[command.run_id]
        if command.verb == "run" and not command.fault and task not in run.reused and run.results[task].is_cache_hit:
            raise Violation("wrong result", f"the hit of {cause}")

        def excuses(warning: Message) -> bool:
            # A warning may name only one of several changed files. For a whole map, that may be another item's.
            items = task.step.tasks if task.step.path in warning.paths else [task]
            candidates = files.union(*map(staleness.changed_files, items))
            return warning.names(task) and (not files or warning.is_doubt or warning.covers(candidates))

        # Without a trace, an edit during a step looks like the work of that step.
        if _is_unseen(task) and self._edit_style == "during a run":
            return
        if not any(map(excuses, warnings)):
            raise Violation("silently stale", cause)
        if not files & changed:
            return
        if command.verb == "approve" or command.stale == "keep":
            return
        if staleness.must_rerun(task):
            raise Violation("missing rerun", cause)
        # A change to an output may be harmless: it is merely missing, or the run's own work.
        is_certain = files - {task.output_file} and self._edit_style == "in place" and not _is_unseen(task)
        if command.stale == "fail" or is_certain:
            raise Violation("missing refusal", cause)
        is_needed = command.verb == "run" and any(task in self._flow.parents(other) for other in run.selected)
        if is_needed and task.step.declares_output and task.output_file in files:
            raise Violation("missing refusal", cause)

    def _direct_tasks(self, command: Command) -> set[Task]:
        """Return the tasks whose results `--from` or `--only` copies into the new run."""
        tasks = model.tasks_to_reuse(self._flow, command)
        if command.option == "--only":
            tasks &= set().union(*map(self._flow.parents, self._flow.tasks_of(command.node)))
        return tasks

    def _check_refusal(self, command: Command, observation: Observation) -> None:
        if observation.calls:
            raise Violation("late refusal", f"there were calls: {observation.calls}")
        if command.verb == "run":
            reasons = self._reasons_to_refuse_run(command, observation)
        else:
            reasons = self._reasons_to_refuse_continuing(command, observation)
        if reasons is None:
            return
        if not reasons:
            raise Violation("needless refusal", "nothing is stale")
        if not any(map(Message.parse(observation.stderr).names, reasons)):
            raise Violation("needless refusal", f"it names none of {sorted(task.path for task in reasons)}")

    def _reasons_to_refuse_run(self, command: Command, observation: Observation) -> set[Task] | None:
        """Return the stale tasks, or None if there is another reason for a refusal."""
        tasks = model.tasks_to_reuse(self._flow, command)
        if not tasks:
            return set()
        if self._was_undone(tasks, command.mode):
            return None
        direct = self._direct_tasks(command)
        runs = list(self._runs.values())
        # A run with the same param is preferred.
        for source in sorted(runs, key=lambda run: run.mode == command.mode)[::-1]:
            left_out = {task for task in direct if source.steps.get(task.step.node, {}).get("reason") == NOT_SELECTED}
            missing = (direct - source.results.keys()) | left_out
            has_other_param = source.mode != command.mode and _depends_on_mode(self._flow, tasks)
            if has_other_param or any(not task.step.condition for task in missing):
                continue
            if missing:
                # Whether an older run can decide on the condition is outside this model.
                return None
            run = model.new_run(self._flow, command, observation.files_before)
            model.reuse_results(run, tasks, source, runs)
            staleness = Staleness(self._flow, run, command, observation.files_before)
            return staleness.stale_tasks | staleness.redefined
        return None

    def _reasons_to_refuse_continuing(self, command: Command, observation: Observation) -> set[Task] | None:
        """Return the stale tasks, or None if there is another reason for a refusal."""
        run = self._runs[command.run_id]
        if self._was_undone(run.reused, run.mode):
            return None
        is_edited = read_plan(self._flow, observation.files_before) != run.plan
        if command.verb == "upgrade" and not is_edited and "already uses this plan" in observation.stderr:
            return None
        if command.verb == "retry" and is_edited and "would run the old definition" in observation.stderr:
            return None
        if command.stale == "keep":
            return set()
        staleness = Staleness(self._flow, run, command, observation.files_before)
        if command.verb == "approve":
            foreign = {file for run_id, file, _ in self._writes if run_id != command.run_id}
            return {task for task in staleness.stale_tasks if staleness.changed_files(task) & foreign}
        # A kill may have left a later step's effect in doubt.
        later = self._flow.with_dependents(staleness.stale_tasks) - run.results.keys()
        started = (task for task in later if run.steps.get(task.path, {}).get("started_at"))
        is_in_doubt = run.status == "interrupted" and any(task.step.effect in ("once", "undo") for task in started)
        if command.stale != "fail" and not is_in_doubt and all(map(staleness.must_rerun, staleness.stale_tasks)):
            return set()
        return staleness.stale_tasks | (staleness.doubtful_tasks if command.stale == "fail" else set())

    def _was_undone(self, tasks: set[Task], mode: str) -> bool:
        undone = ((run, task) for run in self._runs.values() for task in run.undone & tasks)
        return any(run.mode == mode or not _depends_on_mode(self._flow, {task}) for run, task in undone)


def _check_exit_code(
    flow: Flow, command: Command, observation: Observation, staleness: Staleness, finished: set[Task]
) -> None:
    # An approval holds only for the results that it followed.
    expected = {WAITING if flow.theme == "approval" and finished - {flow.tasks[-1]} else 0}
    if observation.labels("fault"):
        expected = {{"fail": 1, "kill": -9, "edit": 0, "hold": WAITING}[command.fault.kind]}
    # A step fails if it cannot open the file of a stale step, and parks if another run has written that file.
    if any(task.output_file in staleness.changed_files(task) for task in staleness.stale_tasks):
        expected.add(WAITING if model.parked_steps(observation) else 1)
    # An undo or a check inherits the paths that its step was passed, so it is refused too, and needs an operator.
    overwritten = {task.step for task in staleness.stale_tasks if task.output_file in staleness.changed_files(task)}
    for step in flow.steps:
        if any(link.kind == "path" and link.source in overwritten for link in step.links):
            expected |= {"undo": {WAITING}, "once": {UNCERTAIN}}.get(step.effect, set())
    if observation.exit_code not in expected:
        raise Violation("wrong exit code", f"expected {sorted(expected)}, got {observation.exit_code}")


def _check_warning(warning: Message, staleness: Staleness, finished: set[Task]) -> None:
    for path in warning.paths:
        if warning.files:
            tasks = {task for task in staleness.stale_tasks if warning.covers(staleness.changed_files(task))}
        else:
            tasks = staleness.stale_tasks | staleness.redefined
        if warning.is_doubt:
            tasks = staleness.doubtful_tasks
        if not any(path in _names(task) for task in tasks - finished):
            raise Violation("needless warning", f"about {path}: {warning.text}")


def _check_outputs(flow: Flow, command: Command, observation: Observation, run: Run) -> None:
    """Check that the printed results are those of the steps that the run has executed or reused."""
    if missing := run.selected - run.results.keys():
        raise Violation("wrong result", f"no result stands for {sorted(task.path for task in missing)}")
    if command.display == "--json":
        outputs = json.loads(observation.stdout.splitlines()[-1])["outputs"]
    else:
        outputs = json.loads(observation.stdout)
    if run.targets.startswith(("group", "subflow")):
        outputs = outputs[run.targets]
    steps = flow.steps_of(run.targets) if run.targets else flow.steps
    expected = {step.name: expected_output(step, run.results) for step in steps}
    if flow.updaters and not run.targets:
        expected["notes"] = state_notes(flow, run.results)
    for name, value in expected.items():
        if comparable(outputs.get(name)) != value:
            raise Violation("wrong result", f"expected {name} to be {value}, got {outputs.get(name)}")


def _find_culprits(flow: Flow, command: Command, run: Run, observation: Observation) -> list[tuple[Task, set[str]]]:
    """Return the first causes of all differences from a clean run: tasks, with the files that make them stale."""
    files = observation.files_before
    clean, _ = clean_run(flow, run.plan, run.mode, files)
    culprits = []
    for task in filter(run.results.__contains__, flow.tasks):
        result = run.results[task]
        # Of two overlapping runs, only one can leave its files.
        if command.verb != "release" and _has_wrong_declared_file(task, result, clean[task], observation):
            culprits.append((task, {task.output_file}))
        if result.value == clean[task].value:
            continue
        if result.version != run.plan[task.step]:
            culprits.append((task, set()))
        inputs = {task.source_file, task.step.code_file} & result.seen.keys()
        if changed := {file for file in inputs if result.seen[file] != files[file]}:
            culprits.append((task, changed))
        for parent, earlier in result.parents.items():
            if parent in run.results and earlier.value != run.results[parent].value:
                raise Violation("missing rerun", f"{task.path} is kept, but {parent.path} has a new result")
            content = result.seen.get(parent.output_file)
            if content is not None and as_text(content) != as_text(output_content(parent.step, earlier.value)):
                culprits.append((parent, {parent.output_file}))
    return culprits


def _has_wrong_declared_file(task: Task, result: Result, clean: Result, observation: Observation) -> bool:
    if not task.step.declares_output:
        return False
    file = task.output_file
    return observation.files_after.get(file) not in (result.left[file], clean.left[file])
