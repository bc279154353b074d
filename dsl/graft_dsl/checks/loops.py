"""Checks of `repeat` and `each_key`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from graft.plan.quantities import render_duration
from graft.plan.types import head, render_type
from graft_dsl.checks.expression_types import ExpressionTyper
from graft_dsl.declarations import BlockDecl, Expr, NodeDecl
from graft_dsl.suggest import quoted, with_article

_KEY_HEADS = frozenset({"string", "int", "enum", "date", "datetime", "any"})


def check_until(typing: ExpressionTyper, block: BlockDecl, node: NodeDecl, out: Any) -> None:
    """Check `until`, in which the node's `out` is the result of the latest iteration."""
    until = node.keys["repeat"].get("until")
    if until is not None:
        node.out = out
        typing.type_of(block, node, until, "bool")


def check_each_key(typing: ExpressionTyper, block: BlockDecl, node: NodeDecl) -> None:
    expr: Expr = node.keys["each_key"]
    before = typing.flow.report.errors
    actual = typing.type_of(block, node, expr)
    if typing.flow.report.errors > before:
        return
    name = node.keys.get("as", "item")
    if expr.parsed is None or not {name, "index"}.intersection(expr.parsed.refs):
        typing.flow.report.error(
            "GR216",
            f"`each_key` is the same for every item: it reads neither `{name}` nor `index`",
            expr.at,
            suggestion=f'use "${{ {name} }}", or a field of it',
        )
    elif head(actual) not in _KEY_HEADS:
        typing.flow.report.error(
            "GR304",
            f"`each_key` cannot be {with_article(render_type(actual))}",
            expr.at,
            expected="a string or an integer",
            got=render_type(actual),
        )


def find_ineffective_repeat(
    block: BlockDecl, node: NodeDecl
) -> Iterator[tuple[tuple[str | int, ...], str, str | None]]:
    """Find settings that make a second iteration pointless or impossible."""
    repeat = node.keys.get("repeat", {})
    until, every, total = repeat.get("until"), repeat.get("every", 0), node.keys.get("total_timeout")
    if until is not None and {node.name, "index", "state"}.isdisjoint(ref.partition(".")[0] for ref in _refs(until)):
        yield (
            ("repeat", "until"),
            f"this condition never changes: it reads neither {quoted(node.name + '.out')} nor `index`",
            None,
        )
    if total is not None and isinstance(every, int) and every >= total:
        yield (
            ("repeat", "every"),
            f"there is no second iteration: `total_timeout` expires after {render_duration(total)}",
            None,
        )


def _refs(expr: Expr) -> frozenset[str]:
    return frozenset() if expr.parsed is None else frozenset(expr.parsed.refs)
