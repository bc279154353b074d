"""The type-checking pass over a flow's nodes.

Nodes are visited in topological order, so the type of an `out` is known before it is read. Unknown types are `any`,
which is checked at run time. The type system itself is in `graft.plan.types`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from attrs import define

from graft.expressions.trees import brief
from graft.plan.actions import ACTIONS, TASK_KINDS
from graft.plan.error_types import FAMILIES, PLAIN, InvalidErrorType, canonical_pattern, matches
from graft.plan.quantities import render_duration
from graft.plan.types import assignable, element_type, head, optional, render_type
from graft_dsl.checks.affinity import check_affinity
from graft_dsl.checks.cache import check_cache
from graft_dsl.checks.dependencies import resolve_node
from graft_dsl.checks.effects import check_effects
from graft_dsl.checks.expression_types import ExpressionTyper
from graft_dsl.checks.inheritance import inherit_cwd_and_env, inherit_executor, inherit_result_format
from graft_dsl.checks.limits import check_limits
from graft_dsl.checks.loops import check_each_key, check_until
from graft_dsl.checks.reachability import mark_skippable
from graft_dsl.checks.resources import check_flow_concurrency, check_node_resources
from graft_dsl.checks.signatures import Signatures
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.grammar.keys import keys_of
from graft_dsl.grammar.node_kind import CheckContext
from graft_dsl.kinds import KINDS
from graft_dsl.kinds.commands import LINES, is_check
from graft_dsl.reader.schedules import check_schedules
from graft_dsl.reader.triggers import check_triggers
from graft_dsl.suggest import quoted, with_article


def check_flow(flow: FlowDecl, signatures: Signatures) -> None:
    """Check a linked flow, and record each node's result type."""
    typing = ExpressionTyper(flow)
    checker = _Checker(flow, typing, CheckContext(flow, typing, signatures))
    checker.check_defaults()
    check_flow_concurrency(flow, typing)
    check_schedules(flow)
    check_triggers(flow)
    checker.check_block(flow.root)
    flow.result = checker.check_outputs()
    for hook in flow.hooks.values():
        checker.check_node(flow.outside, hook)


@define(eq=False)
class _Checker:
    flow: FlowDecl
    typing: ExpressionTyper
    context: CheckContext

    # Blocks and nodes

    def check_block(self, block: BlockDecl) -> None:
        mark_skippable(block, is_strict=bool(self.flow.strictness))
        for node in block.order:
            if node.block is not None:
                self.for_each(block, node)
                self.check_block(node.block)
            self.check_node(block, node)

    def check_node(self, block: BlockDecl, node: NodeDecl) -> None:
        keys = node.keys
        if "when" in keys:
            self.typing.type_of(block, node, keys["when"], "bool")
        items = self.for_each(block, node)
        kind = KINDS.get(node.kind)
        if "repeat" in keys:
            node.out = keys.get("returns")  # the previous iteration's type
        out = "any" if kind is None else kind.check(self.context, block, node)
        if "returns" in keys:
            out = self.check_returns(node, out)
        if "retry" in keys:
            self.check_retry(node, keys["retry"])
        if "repeat" in keys:
            check_until(self.typing, block, node, out)
        if "each_key" in keys:
            check_each_key(self.typing, block, node)
        if "retry" in node.written or "catch" in node.written:
            self.check_patterns(node)
        check_limits(self.typing, block, node)
        check_node_resources(self.flow, self.typing, block, node)
        node.each = out
        node.out = out if items is None else self.map_type(node, items, out)
        check_effects(self.flow, node)
        if "affinity" in keys:
            check_affinity(self.flow, block, node)
        if "cache" in keys:
            check_cache(self.flow, self.typing, block, node)
        if node.of is None:
            # An undo inherits its settings before its check does.
            for attached in node.attachments():
                self.check_attached(block, attached.of or node, attached)

    def check_attached(self, block: BlockDecl, node: NodeDecl, attached: NodeDecl) -> None:
        """Check an `undo` or `check` as if it depended on its node."""
        attached.needs, attached.needed, attached.index = [node.step.name], [node.step], node.index + 1
        self.check_node(block, attached)
        inherit_cwd_and_env(self.flow, node, attached)
        inherit_executor(node, attached)
        if is_check(attached):
            inherit_result_format(self.flow, node, attached)

    def check_retry(self, node: NodeDecl, retry: dict[str, Any]) -> None:
        first, longest = retry.get("initial"), retry.get("max")
        if first is not None and longest is not None and longest < first and "retry" in node.written:
            self.flow.report.error(
                "GR014",
                f"`retry.max` ({render_duration(longest)}) is less than `retry.initial` ({render_duration(first)})",
                (*node.at, "retry", "max"),
            )

    def check_patterns(self, node: NodeDecl) -> None:
        """Warn about error patterns that can never match on this node."""
        reported = set[tuple[Any, ...]]()  # one exception class expands to many patterns
        for at, pattern in _written_patterns(node.written):
            reason = self.mismatch_reason(node, pattern)
            if reason is not None and (family := (at[:-1], pattern.partition(".")[0])) not in reported:
                reported.add(family)
                guess = self.flow.report.closest(pattern, PLAIN)
                self.flow.report.warning(
                    "GR210",
                    f"{quoted(pattern)} never matches: {reason}",
                    (*node.at, *at),
                    suggestion=guess and f'did you mean "{guess}"?',
                )

    def mismatch_reason(self, node: NodeDecl, pattern: str) -> str | None:
        """Return the reason why `pattern` can never match, or None if it can."""
        family = pattern.partition(".")[0]
        if family in FAMILIES:
            action = ACTIONS.get(node.kind)
            can_raise = action is None or not action.is_task or family in action.errors
            return None if can_raise else f"a `{node.kind}` node cannot raise it"
        if pattern == "heartbeat" and node.kind in TASK_KINDS and "heartbeat" not in node.keys:
            return "the node has no `heartbeat`"
        if any(matches(pattern, error_type) for error_type in PLAIN) or any(
            matches(pattern, error_type) for error_type in self.flow.own_types()
        ):
            return None
        return "it is not a built-in type, and no `fail` node raises it"

    def map_type(self, node: NodeDecl, items: Any, out: Any) -> Any:
        """Return a map's result type. Tolerated failures and skipped items are null."""
        item_type = optional(out) if node.keys.get("tolerate", (0, False))[0] or node.skips_itself else out
        match head(items):
            case "list":
                return ("list", item_type)
            case "table":
                return ("table", item_type)
            case "record" if not isinstance(items, str):
                return ("record", tuple((name, item_type) for name, _ in items[1]))
            case "record":
                return ("table", item_type)
        return "any"

    def for_each(self, block: BlockDecl, node: NodeDecl) -> Any:
        """Return the type of the mapped collection, or None if the node is not mapped."""
        expr = node.keys.get("for_each")
        if expr is None:
            return "any" if node.is_mapped else None
        if expr.type is not None:
            return expr.type
        self.check_item_name(block, node)
        actual = self.typing.type_of(block, node, expr)
        if element_type(actual) is None:
            self.flow.report.error(
                "GR307",
                f"{quoted(node.name)} cannot be mapped over {with_article(render_type(actual))}",
                expr.at,
                expected="a list or a table",
                got=render_type(actual),
                suggestion=self.list_help(block, node, expr, actual),
            )
            expr.type = "any"
        return expr.type

    def list_help(self, block: BlockDecl, node: NodeDecl, expr: Expr, actual: Any) -> str | None:
        """Suggest how to convert a value to a list."""
        if head(actual) == "optional":
            return "use `x or []` to replace null with an empty list"
        tree, text = expr.tree, brief(expr.tree, 40)
        if actual == "int":
            return f"use `range({text})`"
        if actual != "string":
            return None
        name, _, attribute = tree[1].partition(".") if tree[0] == "var" else ("", "", "")
        source = resolve_node(block, node, name)[0] if attribute == "out" else None
        if source is not None and "output" in keys_of(source.kind):
            return f'set `output = "lines"` or `output = "json"` on {quoted(name)} to get a list'
        return f"use `split({text}, ',')` to split the string"

    def check_item_name(self, block: BlockDecl, node: NodeDecl) -> None:
        name = node.keys.get("as")
        if name is None:
            return
        if name == "state" and self.flow.state:
            text = "the item name `state` conflicts with the flow's `[state]`"
            self.flow.report.error("GR018", text, (*node.at, "as"))
        other = resolve_node(block, node, name)[0]
        if other is not None:
            self.flow.report.error(
                "GR018",
                f"the item name conflicts with the node {quoted(name)}",
                (*node.at, "as"),
                suggestion="choose another name",
                notes=[("the node is here", other.at, "key", None)],
            )

    def check_returns(self, node: NodeDecl, out: Any) -> Any:
        declared = node.keys["returns"]
        if assignable(out, declared):
            return declared
        output = node.keys.get("output", "text")
        has_output = "output" in keys_of(node.kind)
        subject = f'`output = "{output}"`' if "output" in node.keys else "without `output`, this step"
        self.flow.report.error(
            "GR305",
            f"{subject if has_output else 'this step'} returns {with_article(render_type(out))}",
            (*node.at, "returns"),
            expected=render_type(declared),
            got=render_type(out),
            suggestion=f'output = "{"lines" if declared == LINES else "json"}"'
            if has_output and output != "none"
            else None,
        )
        return declared

    # The rest of the flow

    def check_defaults(self) -> None:
        """Check defaults, which cannot reference nodes."""
        for leaf in self.flow.default_leaves:
            self.typing.type_of(None, None, leaf)

    def check_outputs(self) -> Any:
        outputs = self.flow.outputs
        return ("record", ()) if outputs is None else self.typing.type_of(self.flow.root, None, outputs)


def _written_patterns(written: dict[str, Any]) -> Iterator[tuple[tuple[str | int, ...], str]]:
    """Yield the location of each error pattern set on the node itself, ignoring defaults."""
    retry, catches = written.get("retry"), written.get("catch")
    lists: list[tuple[tuple[str | int, ...], Any]] = []
    if isinstance(retry, dict):
        lists += [(("retry", key), retry.get(key)) for key in ("on", "never")]
    if isinstance(catches, list):
        lists += [(("catch", n, "on"), catch.get("on")) for n, catch in enumerate(catches) if isinstance(catch, dict)]
    for at, patterns in lists:
        for index, pattern in enumerate(patterns if isinstance(patterns, list) else ()):
            with suppress(InvalidErrorType):
                yield (*at, index), canonical_pattern(pattern) if isinstance(pattern, str) else "*"
