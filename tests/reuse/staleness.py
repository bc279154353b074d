"""What a command may and must do about the results that it finds, from the files as they are when it starts."""

from __future__ import annotations

from graft.statuses import NOT_SELECTED
from tests.reuse.clean_runs import Files
from tests.reuse.flows import Flow, Task
from tests.reuse.histories import Command
from tests.reuse.model import Run


class Staleness:
    """The stale results of `run` before `command`, and the tasks that may therefore run."""

    def __init__(self, flow: Flow, run: Run, command: Command, files: Files) -> None:
        self._flow = flow
        self._command = command
        self._files = files
        self._results = dict(run.results)
        self._reused = set(run.reused)
        # The gate follows all steps but the last. Whether it is a command or an approval, it is not repeated unasked.
        self._has_passed_gate = run.steps.get("gate", {}).get("status") == "succeeded"
        self._is_unfinished = run.status == "interrupted"
        removed = {file for result in run.results.values() for file, text in result.left.items() if text is None}
        # A retry discards the record of the `finally` step, so Graft may warn until that step has run again.
        if run.status in ("succeeded", "failed"):
            removed |= run.tidied
        self._cleaned_up = removed - files.keys()
        # `--only` gives a run no results for these, so a rerun of a reused step starts those that it needs.
        self._excluded = {
            task for task in flow.tasks if run.steps.get(task.step.node, {}).get("reason") == NOT_SELECTED
        }
        self.redefined = {task for task, result in run.results.items() if result.version != run.plan[task.step]}

        # These tasks would run even if no file had changed.
        self.due = run.selected - run.results.keys()
        if command.verb == "retry":
            self.due |= flow.tasks_of(command.node)
        if command.verb == "upgrade":
            self.due |= self.redefined
        scope = run.selected | run.reused
        self.due = flow.with_dependents(self.due) & scope

        # A step that reruns no longer protects the steps before it, so further ones may follow.
        self.may_run = set(self.due)
        while stale := {task for task in run.results.keys() - self.may_run if self._may_rerun(task)}:
            # A reused node has no steps inside, and an upgrade reruns all the items of a changed script, or of an
            # unfinished run.
            for task in list(stale):
                if task in run.reused:
                    stale |= flow.tasks_of(task.step.node)
                if self._has_new_script(task) or run.status == "interrupted":
                    stale |= set(task.step.tasks)
            stale = flow.with_dependents(stale) & scope
            self.may_run |= (
                flow.with_dependents(stale | (flow.with_ancestors(stale & run.reused) & self._excluded)) & scope
            )

    @property
    def stale_tasks(self) -> set[Task]:
        return {task for task in self._results.keys() - self.due if self.changed_files(task)}

    @property
    def doubtful_tasks(self) -> set[Task]:
        """The tasks that may have read any file. Graft cannot tell an edit from a touch, or from another run's work."""
        return {task for task in self._results.keys() - self.due if task.step.has_gap}

    def changed_files(self, task: Task) -> set[str]:
        """Return the files that make the earlier result of `task` stale."""
        result = self._results.get(task)
        if result is None:
            return set()
        known = result.seen | result.left
        changed = {file for file, content in known.items() if self._files.get(file) != content}
        return {file for file in changed if file not in self._cleaned_up or self._is_needed(file)}

    def _is_needed(self, file: str) -> bool:
        """Return whether a task that may run could open an output: it names the file, or directly needs its writer."""
        writer = next(task for task in self._flow.tasks if task.output_file == file)
        return any(
            writer in self._flow.parents(task) or (task.step.cleanup and file in task.step.cleanup.files)
            for task in self.may_run
        )

    def must_rerun(self, task: Task) -> bool:
        """Return whether neither a warning nor a refusal will do if `task` is stale."""
        if any(other.step.effect in ("once", "undo") for other in self._excluded) and task in self._reused:
            return False
        if (task in self._excluded and self._is_unfinished) or (self._excluded and not self._command.stale):
            return False
        return self._is_rerun_chosen(task, ignored=self.due) and not self._is_protected(task, ignored=set())

    def _may_rerun(self, task: Task) -> bool:
        is_chosen = self._is_rerun_chosen(task, ignored=self.may_run) or self._has_new_script(task)
        may_be_stale = bool(self.changed_files(task)) or task.step.has_gap
        return is_chosen and may_be_stale and not self._is_protected(task, ignored=self.may_run)

    def _is_rerun_chosen(self, task: Task, ignored: set[Task]) -> bool:
        if self._command.verb not in ("retry", "upgrade", "resume"):
            return False
        if self._command.stale:
            return self._command.stale == "rerun"
        return self._repeated_effects(task, ignored) <= {"cached", "pure"}

    def _has_new_script(self, task: Task) -> bool:
        is_script = task.step.language == "script"
        return self._command.verb == "upgrade" and is_script and task.step.code_file in self.changed_files(task)

    def _is_protected(self, task: Task, ignored: set[Task]) -> bool:
        """Return whether a rerun would repeat an effect that stands, other than those of `ignored`."""
        return not self._repeated_effects(task, ignored).isdisjoint(["once", "undo"])

    def _repeated_effects(self, task: Task, ignored: set[Task]) -> set[str]:
        finished = {other for other, result in self._results.items() if result.value is not None}
        effects = {other.step.effect for other in self._flow.with_dependents([task]) & finished - ignored}
        gated = {other for other in self._flow.tasks if other.step.node != self._flow.nodes[-1]}
        if self._has_passed_gate and task in gated and not gated & ignored:
            effects.add("ordinary")
        return effects
