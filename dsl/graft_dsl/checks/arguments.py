"""Checks of `with` against the parameters of a function or sub-flow."""

from __future__ import annotations

from typing import Any, Final

from graft.errors import ExpressionError
from graft.expressions import evaluate, free_vars
from graft.plan.params import limit_problems
from graft.plan.types import problems, render_type
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl, ParamDecl
from graft_dsl.grammar.node_kind import CheckContext
from graft_dsl.suggest import format_names, quoted

_WRAPPED_HINT: Final = "pass the missing argument, or declare the wrapper's parameters in its `__signature__`"


def check_arguments(
    checks: CheckContext,
    block: BlockDecl,
    node: NodeDecl,
    parameters: dict[str, tuple[Any, bool]],
    accepts_extra: bool,
    callee: str,
    *,
    is_wrapped: bool = False,
) -> None:
    """Check `with` against `parameters`, which maps each name to its type and whether it is required."""
    report = checks.flow.report
    arguments = node.keys.get("with")
    items: dict[str, Expr] = arguments.items if arguments is not None and isinstance(arguments.items, dict) else {}
    word = "parameter" if node.flow is None else "param"
    for name, expr in items.items():
        if name not in parameters and not accepts_extra:
            checks.typing.type_of(block, node, expr)  # The value may have errors of its own.
            guess = report.closest(name, parameters)
            report.error(
                "GR302",
                f"{callee} has no {word} {quoted(name)}",
                expr.at,
                part="key",
                expected=format_names(parameters, "and", limit=12) if not guess and parameters else None,
                suggestion=f"did you mean `{guess}`?" if guess else None,
            )
            continue
        expected = parameters.get(name, (None, False))[0]
        checks.typing.type_of(block, node, expr, expected, f"{word} {quoted(name)} of {callee}")
    if node.flow is not None:
        _check_limits(checks, node.flow, items)
    if arguments is not None:
        arguments.tree = ("dict", *((("const", name), argument.tree) for name, argument in items.items()))
    missing = [name for name, (_, required) in parameters.items() if required and name not in items]
    # A `with` that was written but not read has already been reported. An on-demand node runs only when another step
    # adds it, which can pass the missing arguments.
    if missing and (arguments is not None or "with" not in node.written) and not node.is_on_demand:
        hint = f'with = {{ {missing[0]} = "${{ … }}" }}'
        report.error(
            "GR301",
            f"{callee} requires {format_names(missing, 'and')}{', unless its decorator supplies that' * is_wrapped}",
            (*node.at, "with") if "with" in node.written else (*node.at, node.kind),
            part="key" if "with" in node.written else "value",
            expected=", ".join(f"{name}: {render_type(parameters[name][0] or 'any')}" for name in missing[:8]),
            suggestion=_WRAPPED_HINT if is_wrapped else hint,
            severity="warning" if is_wrapped else "error",
        )


def _check_limits(checks: CheckContext, flow: FlowDecl, items: dict[str, Expr]) -> None:
    """Check constant arguments against the constraints of the sub-flow's params."""
    for name, expr in items.items():
        param = flow.params.get(name)
        if param is None or expr.type is None:
            continue
        for problem in constant_problems(param, expr):
            checks.flow.report.error(
                "GR308",
                f"invalid value for param {quoted(name)} of the flow {quoted(flow.name)}: {problem}",
                expr.at,
                notes=[("the constraint is declared here", param.at, "key", flow.source)],
            )


def constant_problems(param: ParamDecl, expr: Expr) -> list[str]:
    """Return the constraints that a constant expression violates. Type errors are reported elsewhere."""
    if free_vars(expr.tree):
        return []
    try:
        value = evaluate(expr.tree, _no_variables)
    except ExpressionError:
        return []
    return [] if problems(param.type, value) else limit_problems(param.record(None), value)


def _no_variables(name: str) -> Any:
    raise AssertionError(f"a constant reads {name}")
