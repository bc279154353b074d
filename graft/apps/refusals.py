"""The step options that an app refuses, because its steps are calls in whichever of its processes is free."""

from __future__ import annotations

from collections.abc import Iterator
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
    for node in nodes_of(plan):
        check_node(node)


def check_node(node: Node) -> None:
    """Raise UsageError if a node has an option that an app cannot honour. Its check and undo are separate nodes."""
    if node.executor or node.requests_process:
        raise _refusal(node, "`executor`", _EXECUTOR_HINT)
    for option in ("runs_on", "resources", "affinity"):
        if getattr(node, option):
            raise _refusal(node, f"`{option}`", _PLACEMENT_HINT)
    if isinstance(node.action, PythonAction) and node.cache is not None and CODE in node.cache.key:
        raise _refusal(node, "a `cache` whose key includes `code`, as the default key does", _CACHE_HINT)


def nodes_of(plan: Plan) -> Iterator[Node]:
    """Yield all nodes of a plan, including its hooks, checks and undos."""
    for block in plan.blocks:
        for node in (*block.nodes, *block.finals):
            yield from with_attached(node)
    for hook in plan.hooks:
        yield from with_attached(hook)


def with_attached(node: Node) -> Iterator[Node]:
    """Yield a node, and then its check and its undo."""
    yield node
    for attached in (node.check, node.undo):
        if attached is not None:
            yield from with_attached(attached)


def _refusal(node: Node, option: str, hint: str) -> UsageError:
    return UsageError(f"in an app, the step `{node.name}` cannot have {option}", hint=hint)
