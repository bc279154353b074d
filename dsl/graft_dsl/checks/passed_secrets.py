"""Checks of the declared secrets that fill a sub-flow's secret params by reference.

The engine evaluates the `with` of a sub-flow, and must never see a declared secret. The compiler therefore makes the
sub-flow's steps read the secret themselves (`graft_dsl.secret_bindings`). That is possible only if the sub-flow uses
the param where it could use a secret of its own.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from graft.expressions import walk
from graft.plan import Tree
from graft.plan.types import required
from graft_dsl.checks.secrets import may_be_secret, passed_arguments, secret_name
from graft_dsl.declarations import Expr, FlowDecl, NodeDecl, ParamDecl
from graft_dsl.diagnostics import At, NoteAt
from graft_dsl.suggest import quoted

Obstacle = tuple[str, str, At]
"""The reason that a param cannot be filled by reference, its remedy, and the location in the sub-flow."""

_MOVE_HINT: Final = "in that flow, use the param only where a secret is allowed, such as in `env` or a task's arguments"


def param_name(tree: Tree) -> str | None:
    """Return the name of the param that a tree consists of, if any."""
    match tree:
        case ("attr", ("var", "params"), str(name)) | ("index", ("var", "params"), ("const", str(name))):
            return name
    return None


def check_passed_secrets(flow: FlowDecl, call: NodeDecl) -> None:
    """Report each secret in the `with` of a call that the sub-flow, or one below it, cannot take."""
    assert call.flow is not None
    for name, argument in passed_arguments(call).items():
        if secret_name(argument.tree) is None or name not in call.flow.params:
            continue
        receivers = [(call.flow, name)]
        for sub_flow, param in receivers:
            if obstacle := _find_obstacle(sub_flow, sub_flow.params[param]):
                reason, hint, at = obstacle
                notes: list[NoteAt] = [("in the sub-flow", at, "key", sub_flow.source)]
                message = f"{quoted(argument.tree[1])} cannot be passed: the flow {quoted(sub_flow.name)} {reason}"
                flow.report.error("GR124", message, argument.at, suggestion=hint, notes=notes)
                break
            receivers += [receiver for receiver in _passed_on(sub_flow, param) if receiver not in receivers]


def _passed_on(flow: FlowDecl, param: str) -> Iterator[tuple[FlowDecl, str]]:
    """Yield the sub-flows that get a param unchanged, each with its own name for it."""
    for node in flow.nodes():
        for name, argument in passed_arguments(node).items():
            if node.flow is not None and name in node.flow.params and param_name(argument.tree) == param:
                yield node.flow, name


def _find_obstacle(flow: FlowDecl, param: ParamDecl) -> Obstacle | None:
    subject = f"has a param {quoted(param.name)} that"
    if any(node.keys.get("async_flow") for node in flow.root.nodes.values()):
        return "is async", "call `graft.secret` inside the sub-flow, and pass it to the task there", param.at
    if not param.secret:
        return f"{subject} is not secret", "declare it with `secret = true`, or `Param(secret=True)`", param.at
    has_constraints = param.pattern or param.values or param.validator or (param.min, param.max) != (None, None)
    if has_constraints or required(param.type) not in ("string", "any"):
        hint = "make it a plain string, and remove any constraints: only the steps that use the secret see its value"
        return f"{subject} has constraints or a validated type", hint, param.at
    for node, expr in _templates(flow):
        parts = list(walk(expr.tree))
        names = [name for name in map(param_name, parts) if name is not None]
        if parts.count(("var", "params")) > len(names):
            return "reads `params` as a whole", "in that flow, read each param by name", expr.at
        if param.name in names and not _accepts_secret(node, expr):
            return f"reads `params.{param.name}` where secrets are not allowed", _MOVE_HINT, expr.at
    return None


def _accepts_secret(node: NodeDecl | None, expr: Expr) -> bool:
    if node is None:
        return False
    is_passed_on = param_name(expr.tree) is not None and expr in passed_arguments(node).values()
    return is_passed_on or may_be_secret(expr.key, node)


def _templates(flow: FlowDecl) -> Iterator[tuple[NodeDecl | None, Expr]]:
    """Yield the templates that a sub-flow evaluates, with their nodes. Those of its outputs have no node."""
    for step in flow.nodes():
        for node in (step, *step.attachments()):
            yield from ((node, expr) for expr in _leaves(node.keys))
    yield from ((None, expr) for expr in _leaves(flow.outputs))


def _leaves(value: Any) -> Iterator[Expr]:
    if isinstance(value, Expr) and value.items is None:
        yield value
    elif isinstance(value, Expr):
        yield from _leaves(value.items)
    elif isinstance(value, (dict, list, tuple)):
        for part in value.values() if isinstance(value, dict) else value:
            yield from _leaves(part)
