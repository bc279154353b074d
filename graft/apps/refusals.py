"""The step options that an app refuses, because its steps are calls in whichever of its processes is free."""

from __future__ import annotations

from typing import Final

from graft.errors import UsageError
from graft.plan import Node, Plan
from graft.plan.actions import PythonAction
from graft.plan.records import CODE

_EXECUTOR_HINT: Final = (
    "an app runs its steps in its own processes: remove the option, or deploy this flow instead; "
    "`graft worker --processes N` runs each task in a child process"
)
_PLACEMENT_HINT: Final = "choose its workers with `queue`, or limit them with `max_steps` or `uses`"
_CACHE_HINT: Final = (
    "an app cannot observe the files that a task reads, so list what its result depends on: "
    '`cache={"ttl": "1h", "key": ["inputs"]}`'
)


def check_plan(plan: Plan) -> None:
    """Raise UsageError if a flow, or the template of a step, has an option that an app cannot honour."""
    nodes = (node for block in plan.blocks for node in (*block.nodes, *block.finals))
    for node in (*nodes, *plan.hooks):
        _check_with_attached(node)


def check_node(node: Node) -> None:
    """Raise UsageError if a node has an option that an app cannot honour. Its check and undo are separate nodes."""
    if node.executor or node.requests_process:
        raise _refusal(node, "`executor`", _EXECUTOR_HINT)
    for option in ("runs_on", "resources", "affinity"):
        if getattr(node, option):
            raise _refusal(node, f"`{option}`", _PLACEMENT_HINT)
    if isinstance(node.action, PythonAction) and node.cache is not None and CODE in node.cache.key:
        raise _refusal(node, "a `cache` whose key includes `code`, as the default key does", _CACHE_HINT)


def _check_with_attached(node: Node | None) -> None:
    """Check a node, and then its check and its undo."""
    if node is not None:
        check_node(node)
        _check_with_attached(node.check)
        _check_with_attached(node.undo)


def _refusal(node: Node, option: str, hint: str) -> UsageError:
    return UsageError(f"in an app, the step `{node.name}` cannot have {option}", hint=hint)
