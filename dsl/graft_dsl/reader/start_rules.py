"""Common code for schedules and triggers, which are lists of rules that start the flow with params."""

from __future__ import annotations

from typing import Any, Final

from graft.plan.deployment import CHANGED_PARAM
from graft.plan.trees import Tree
from graft.plan.types import render_type
from graft_dsl.checks.arguments import constant_problems
from graft_dsl.checks.expression_types import ExpressionTyper
from graft_dsl.declarations import MISSING, Expr, FlowDecl, StartRuleDecl
from graft_dsl.grammar.keys import TOP_LEVEL_KEYS
from graft_dsl.grammar.shapes import Fields
from graft_dsl.kinds.commands import EMPTY
from graft_dsl.reader.values import INVALID, ValueReader
from graft_dsl.suggest import format_names, quoted

NAME_FORM: Final = "up to 50 letters, digits, `_` or `-`, starting with a letter"


def read_rules(values: ValueReader, noun: str, shape: Fields, value: Any) -> list[StartRuleDecl]:
    """Read `[[schedules]]` or `[[triggers]]`, whose expressions can use the variable `noun`."""
    key = f"{noun}s"
    if not isinstance(value, list):
        values.report_wrong_type(TOP_LEVEL_KEYS[key].shape, value, (key,), f"[[{key}]]")
        return []
    values.key, values.leaves, names = key, [], values.names
    values.names = (noun,)
    rules = [
        StartRuleDecl((key, index), read, table)
        for index, table in enumerate(value)
        if (read := values.read(shape, table, (key, index))) is not INVALID
    ]
    values.leaves, values.names = [], names
    return rules


def check_params(flow: FlowDecl, typing: ExpressionTyper, rule: StartRuleDecl, noun: str, code: str) -> None:
    """Check the params that a rule passes. `code` is the diagnostic for setting a secret one."""
    params = rule.keys.get("params")
    items: dict[str, Expr] = params.items if params is not None and isinstance(params.items, dict) else {}
    for name, expr in items.items():
        param = flow.params.get(name)
        if param is None:
            guess = flow.report.closest(name, flow.params)
            flow.report.error(
                "GR302",
                f"the flow has no param {quoted(name)}",
                expr.at,
                part="key",
                expected=format_names(flow.params, "and", limit=12) if flow.params and not guess else None,
                suggestion=f"did you mean `{guess}`?" if guess else None,
            )
        elif param.secret:
            flow.report.error(
                code,
                f"a {noun} cannot set the secret param {quoted(name)}: anyone who lists {noun}s would see it",
                expr.at,
                part="key",
                suggestion="declare it in `[secrets]` instead",
            )
        else:
            typing.type_of(None, None, expr, param.type, f"param {quoted(name)}")
            for problem in constant_problems(param, expr):
                flow.report.error("GR308", f"invalid value for param {quoted(name)}: {problem}", expr.at)
    missing = [name for name, param in flow.params.items() if param.default is MISSING and name not in items]
    # A `params` that was written but not read has already been reported, and may hold the missing values.
    if missing and (params is not None or "params" not in rule.written):
        flow.report.error(
            "GR301",
            f"the {noun} is missing a value for {format_names(missing, 'and')}",
            (*rule.at, "params") if "params" in rule.written else rule.at,
            part="key",
            expected=", ".join(f"{name}: {render_type(flow.params[name].type)}" for name in missing[:8]),
            suggestion=f"params = {{ {missing[0]} = … }}",
        )


def params_tree(flow: FlowDecl, rule: StartRuleDecl) -> Tree:
    """Return the expression for a rule's table of params. One that JSON would change keeps the rule from firing."""
    items = rule.keys["params"].items if "params" in rule.keys else {}
    document = getattr(flow.source, "document", None)  # of a Python flow
    refused = {problem.at for problem in document.deploy_problems} if document else set()
    trees = {
        name: ("var", CHANGED_PARAM + name) if (*rule.at, "params", name) in refused else expr.tree
        for name, expr in items.items()
    }
    return (*EMPTY, *((("const", name), tree) for name, tree in trees.items()))
