"""The errors of a run: those that failed it and those that it tolerated, and the steps that were undone."""

from __future__ import annotations

from collections.abc import Iterator

from graft.api.json_records import walk_steps
from graft.api.runs import RunView, StepView, error_line
from graft.engine.driver.state.reason_formatting import plain_reason
from graft.plan import ErrorRecord
from graft.plan.undo_blocks import undone_path
from graft.statuses import BAD
from graft.use_cases.explanations.outline import node_at, plan_path, run_nodes
from graft.utilities.safe_text import plain_text


def error_title(error: ErrorRecord) -> str:
    """Return an error's type and title on one line, without repeating the type."""
    title = " ".join(plain_text(error.title).split())
    if not title or title == error.type:
        return error.type
    return title if title.startswith(error.type) else plain_reason(f"{error.type}: {title}")


def failure_reason(step: StepView, *, with_output: bool = True) -> str:
    """Return a step's reason or else its error. For a failed command, add the line of output that explains it."""
    if step.error is None:
        return step.reason
    line = plain_text(error_line(step.error)) if with_output and step.error.node == step.path else ""
    return (step.reason or error_title(step.error)) + (f": {line}" if line else "")


def fatal_errors(view: RunView) -> list[ErrorRecord]:
    """Return the distinct errors that failed the run."""
    if view.error is None or view.status not in BAD:
        return []
    return list(dict.fromkeys(view.error.leaves()))


def tolerated_errors(view: RunView) -> Iterator[ErrorRecord]:
    """Yield the errors that were contained by `tolerate`, `on_failure` or `catch`.

    The errors of an async flow's calls are omitted. Its function has either handled them or failed with them.
    """
    nodes = run_nodes(view)
    waiting = [(step, view.status == "succeeded") for step in reversed(view.steps)]
    while waiting:
        step, is_contained = waiting.pop()
        if step.call is not None and step.status != "succeeded":
            continue
        node = node_at(nodes, step.path)
        is_contained = is_contained or step.status == "succeeded" or node.on_failure == "continue"
        if (
            is_contained
            and step.status in BAD
            and step.error
            and not any(child.status in BAD for child in step.children)
        ):
            yield step.error
        waiting += ((child, is_contained) for child in reversed(step.children))


def may_have_logs(view: RunView) -> bool:
    """Return whether any failed step executed code."""
    nodes = run_nodes(view)
    errors = [error for error in fatal_errors(view) if error.type != "expression"]
    failed_nodes = [nodes.get(plan_path(error.node)) for error in errors if error.node]
    return any(node is None or node.action.is_task or node.action.is_scope for node in failed_nodes)


def undone_steps(steps: tuple[StepView, ...]) -> list[str]:
    """Return the paths of the steps that were undone, which a retry reruns."""
    succeeded = [
        step for step in walk_steps(steps) if step.status == "succeeded" and step.attempt and not step.children
    ]
    return [path for path in (undone_path(step.path) for step in succeeded) if path is not None]
