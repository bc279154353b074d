"""Parsing and validation of `graft replay --edit STEP=OUTCOME`."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from graft.api.json_records import walk_steps
from graft.api.runs import RunView
from graft.engine.driver.state.answers import check_data, form_answer
from graft.errors import UsageError
from graft.plan import Node
from graft.plan.actions import WaitAction
from graft.plan.error_types import InvalidErrorType, canonical_type
from graft.plan.types import problems, read_json, render_type
from graft.sim.flow.replay import StepEdit
from graft.sim.flow.steps import ERRORS
from graft.use_cases.explanations.outline import plan_path, run_nodes
from graft.utilities.safe_text import truncate
from graft.utilities.suggestions import closest

_EDIT: Final = re.compile(r"((?:[^=\[]|\[[^\]]*\])+)=(.*)", re.DOTALL)  # an item key may contain `=`
MAX_SHOWN: Final = 60  # characters of invalid input to quote
EXAMPLE: Final = """for example, --edit 'charge=failed:http.402' or --edit 'charge={"id": 1}'"""


def parse_edit(text: str, view: RunView) -> StepEdit:
    """Parse one `--edit` argument. Raises UsageError."""
    match = _EDIT.fullmatch(text)
    if match is None or not match[2].strip():
        raise UsageError(f"--edit {text}: expected STEP=OUTCOME", hint=EXAMPLE)
    step, outcome = resolve_step_name(view, match[1].strip()), match[2].strip()
    node = run_nodes(view)[plan_path(step)]
    if not (node.action.is_task or isinstance(node.action, WaitAction)):
        raise UsageError(
            f"{step} is a `{node.kind}` node, which a replay recomputes",
            hint="only tasks, approvals and signals can be edited; choose one before or inside this node",
        )
    word, _, error = outcome.partition(":")
    if word in _OUTCOMES:
        return _OUTCOMES[word](step, node, error.strip())
    return StepEdit(step, "succeeded", _result(step, node, outcome))


def resolve_step_name(view: RunView, name: str) -> str:
    """Resolve `name`, which is the path of a step or node, or the unique name of a nested node."""
    nodes, paths = run_nodes(view), [step.path for step in walk_steps(view.steps)]
    if name in nodes or name in paths:
        return name
    inside = [path for path in nodes if path.endswith(f"/{name}")]
    if len(inside) == 1:
        return inside[0]
    close = inside[:3] or closest(name, dict.fromkeys([*nodes, *paths]), limit=3)
    hint = f"did you mean {' or '.join(close)}?" if close else f"`graft show {view.run_id}` lists them"
    raise UsageError(f"run {view.run_id} has no step {name}", hint=hint)


def _failed(step: str, node: Node, error: str) -> StepEdit:
    if isinstance(node.action, WaitAction):
        if error or node.action.signal:
            hint = (
                "use `timed_out` for a missing signal" if node.action.signal else "use plain `failed` for a rejection"
            )
            raise UsageError(f"{step} cannot fail that way", hint=hint)
        return StepEdit(step, "failed")
    try:
        return StepEdit(step, "failed", error=canonical_type(error) if error else ERRORS[node.kind])
    except InvalidErrorType as wrong:
        raise UsageError(f"--edit {step}: it cannot fail with {error}: {wrong}", hint=EXAMPLE) from None


def _timed_out(step: str, node: Node, error: str) -> StepEdit:
    return StepEdit(step, "timed_out", error="timeout")


def _skipped(step: str, node: Node, error: str) -> StepEdit:
    if isinstance(node.action, WaitAction):
        raise UsageError(f"{step} waits for a response and cannot skip itself", hint="use `timed_out` for no response")
    return StepEdit(step, "skipped")


_OUTCOMES: Final[dict[str, Callable[[str, Node, str], StepEdit]]] = {
    "failed": _failed,
    "timed_out": _timed_out,
    "skipped": _skipped,
}
"""Outcome keywords. Anything else is parsed as a JSON result."""


def _result(step: str, node: Node, text: str) -> Any:
    try:
        value = read_json(text)
    except ValueError as error:
        words = ", ".join(f"`{word}`" for word in _OUTCOMES)
        raise UsageError(
            f"--edit {step}: {truncate(text, MAX_SHOWN)} is not JSON: {error}",
            hint=f"a string needs JSON quotes: --edit '{step}=\"…\"'; the unquoted outcomes are {words}",
        ) from None
    if isinstance(node.action, WaitAction) and node.action.signal:
        check_data(node, node.action.signal, value)
    elif isinstance(node.action, WaitAction):
        form_answer(node.action, step, value, "", 0)
    elif node.returns is not None and (wrong := problems(node.returns, value)):
        raise UsageError(
            f"--edit {step}: invalid result: {wrong[0]}", hint=f"{step} returns {render_type(node.returns)}"
        )
    return value
