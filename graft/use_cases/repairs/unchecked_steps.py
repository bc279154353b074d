"""The `once` steps without a check that a retry of a finished run would stop at or repeat."""

from __future__ import annotations

from shlex import quote
from typing import NamedTuple

from graft.api.json_records import walk_steps
from graft.api.runs import RunView
from graft.formatting import join_names
from graft.plan.undo_blocks import undone_path
from graft.use_cases.explanations.outline import plan_path, run_nodes


class UncheckedSteps(NamedTuple):
    """The paths of such steps."""

    # A retry waits until a user has resolved these.
    unresolved: list[str]
    # These have failed, and a retry runs them again.
    repeated: list[str]

    @property
    def caution(self) -> str:
        """A clause to append to the description of a retry, or ""."""
        if not self.repeated:
            return ""
        names = join_names(self.repeated)
        return f"; a `once` step without a check runs again although it may have had its effect, so verify {names}"


def find_unchecked_steps(view: RunView) -> UncheckedSteps:
    nodes = run_nodes(view)
    steps = list(walk_steps(view.steps))
    undone = {undone_path(step.path) for step in steps if step.status == "succeeded"}
    found = UncheckedSteps([], [])
    for step in steps:
        node = nodes.get(step.path) or nodes.get(plan_path(step.path))
        if node is None or node.effect != "once" or node.check is not None:
            continue
        if step.is_confirmed or step.path in undone:
            continue
        if step.is_unresolved:
            found.unresolved.append(step.path)
        elif step.status == "failed" and step.attempt and not step.children:
            found.repeated.append(step.path)
    return found


def retry_hint(view: RunView, flags: str) -> str:
    """Return the hint for the exception of an unsuccessful run. `flags` give its location to a command."""
    unchecked = find_unchecked_steps(view)
    hint = f"`graft.get_run({view.run_id!r}).retry()` reruns the steps that did not succeed"
    if not view.app:
        location = "this run's location, and " if flags else ""
        hint += f" (also give `get_run` {location}your flow to use edited tasks)"
    if unchecked.unresolved:
        target = quote(f"{view.run_id}/{unchecked.unresolved[0]}")
        hint = (
            f"first find out whether {join_names(unchecked.unresolved)} took effect, and record that with "
            f"`graft resolve {target} --did --result JSON{flags}` or `--did-not`; then {hint}"
        )
    return hint + unchecked.caution
