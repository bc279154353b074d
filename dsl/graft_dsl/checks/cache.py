"""Checks of `cache`: which steps can be cached, and what the key may contain."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from graft.expressions import walk
from graft.plan import Cache, Tree
from graft.plan.records import DEFAULT_PARTS, INPUTS
from graft_dsl.checks.expression_types import ExpressionTyper
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.grammar.keys import MODIFIERS
from graft_dsl.suggest import quoted


def check_cache(flow: FlowDecl, typing: ExpressionTyper, block: BlockDecl, node: NodeDecl) -> None:
    key, before = node.keys["cache"].get("key", DEFAULT_PARTS), flow.report.errors
    for part in key:
        if isinstance(part, Expr):
            typing.type_of(block, node, part)
    reason = None
    if node.keys.get("effect") == "once":
        reason = 'it has `effect = "once"`, and a cached result would skip the effect'
    elif "undo" in node.attached:
        reason = "it has an `undo`, and a cached result leaves nothing to undo"
    elif "artifacts" in node.keys:
        reason = "it has `artifacts`, which a cached result does not restore"
    if reason is not None:
        text = f"{quoted(node.name)} cannot be cached: {reason}"
        flow.report.error("GR034", text, (*node.at, "cache"), suggestion="remove `cache`")
        return
    if "observe" in node.keys["cache"] and node.kind not in ("run", "exec"):
        text = f"`observe` applies only to commands, and {quoted(node.name)} is not one"
        flow.report.error("GR034", text, (*node.at, "cache"), suggestion="remove `observe`")
    if flow.report.errors > before:
        return
    trees = [part.tree for part in key if isinstance(part, Expr)]
    trees += _inputs(node) if INPUTS in key else ()
    secret = next((name for tree in trees for name in _secrets_in(flow, tree)), None)
    if secret is not None:
        flow.report.error(
            "GR034",
            f"the cache key of {quoted(node.name)} would contain the secret {quoted(secret)}",
            (*node.at, "cache"),
            suggestion='list the key components explicitly: key = ["code", "${ … }"]',
        )


def _inputs(node: NodeDecl) -> Iterator[Tree]:
    """Yield the expressions that the `inputs` component covers."""
    for name, value in node.keys.items():
        if name == node.kind or MODIFIERS[name].layer == "kind-specific":
            queue = [value]
            for entry in queue:
                if isinstance(entry, Expr):
                    yield entry.tree
                elif isinstance(entry, dict):
                    queue += entry.values()


def _secrets_in(flow: FlowDecl, tree: Tree) -> Iterator[str]:
    """Yield the secrets and secret params that an expression reads."""
    secret = {name for name, param in flow.params.items() if param.secret}
    whole = 0  # references to `params` as a whole
    for subtree in walk(tree):
        match subtree:
            case ("var", "params"):
                whole += 1
            case ("attr", ("var", "params"), name) | ("index", ("var", "params"), ("const", name)):
                whole -= 1
                if name in secret:
                    yield f"params.{name}"
            case ("var", name) if name.startswith("secrets."):
                yield name
    if whole > 0:
        yield from (f"params.{name}" for name in sorted(secret))


def build_cache(options: dict[str, Any]) -> Cache:
    key = options.get("key", DEFAULT_PARTS)
    parts = tuple(part.tree if isinstance(part, Expr) else part for part in key)
    return Cache(options["ttl"], parts, options.get("observe", True))
