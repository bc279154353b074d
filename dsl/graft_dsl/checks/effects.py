"""Checks of `effect`, `check` and `undo`."""

from __future__ import annotations

from typing import Any, Final

from graft.plan.actions import TASK_KINDS
from graft.plan.error_types import NOTIFY_INVALID, matches, uncertainty_reason
from graft_dsl.declarations import FlowDecl, NodeDecl
from graft_dsl.suggest import quoted

_DEFINITE: Final = {
    "run": "exit.75",
    "exec": "exit.75",
    "http": "http.429",
    "python": "python.ConnectionRefusedError",
    "notify": NOTIFY_INVALID,
}
"""Per kind, an example of an error that is safe to retry. 75 is EX_TEMPFAIL."""


def check_effects(flow: FlowDecl, node: NodeDecl) -> None:
    """Report conflicting effect settings on a node."""
    report, effect = flow.report, node.keys.get("effect", "idempotent")
    if "check" in node.attached and effect != "once":
        report.error(
            "GR023",
            '`check` requires `effect = "once"`; other steps are safe to retry',
            (*node.at, "check"),
            part="key",
        )
    if "undo" in node.attached and node.final:
        report.error("GR214", "a `finally` node cannot have an `undo`: it runs after compensation", (*node.at, "undo"))
    elif "undo" in node.attached and effect == "pure":
        report.error("GR214", 'a step with `effect = "pure"` has nothing to undo', (*node.at, "undo"))
    # An undo may have any policy, which the engine applies only to definite failures.
    if effect == "once" and node.of is None and node.kind in TASK_KINDS and isinstance(node.written.get("retry"), dict):
        _check_retry(flow, node, node.keys.get("retry", {}))


def is_undone_after_timeout(node: NodeDecl) -> bool:
    """Return whether a single timeout makes the step's undo run without a result.

    Cancellation is ignored: it can hit any step, so every undo that reads a result would get a warning.
    """
    retry = node.keys.get("retry")
    if node.kind not in TASK_KINDS or node.keys.get("effect") == "once":
        return False  # a scope undoes its own steps; resolving an uncertain step supplies a result
    for error in node.keys.keys() & {"timeout", "heartbeat"}:
        if retry is None or (retry.get("attempts") == 1 and retry.get("then") != "pause"):
            return True
        is_retried = any(matches(pattern, error) for pattern in retry.get("on", ["*"]))
        if not is_retried or any(matches(pattern, error) for pattern in retry.get("never", ())):
            return True
    return False


def _check_retry(flow: FlowDecl, node: NodeDecl, retry: dict[str, Any]) -> None:
    """Reject retries of a `once` step after errors that leave its outcome uncertain."""
    patterns = retry.get("on")
    if patterns is None and "on" not in node.written["retry"]:
        flow.report.error(
            "GR032",
            f"{quoted(node.name)} runs at most once, so `retry.on` must list the errors that are safe to retry",
            (*node.at, "retry"),
            suggestion=f'retry = {{ on = ["{_DEFINITE[node.kind]}"] }}',
        )
    for index, pattern in enumerate(patterns or ()):
        reason = uncertainty_reason(pattern)
        if reason is not None:
            flow.report.error(
                "GR032",
                f"{quoted(node.name)} runs at most once, so {quoted(pattern)} cannot be retried: {reason}",
                (*node.at, "retry", "on", index),
                suggestion="remove it; after this error the step waits for its `check` or `graft resolve`",
            )
