"""Reading and checks of `[resources]`, `uses`, `priority` and `concurrency`."""

from __future__ import annotations

from typing import Any

from graft.plan import Concurrency, DeclaredPool
from graft.plan.pools import CLUSTER_PREFIX, NO_LIMIT, SHARED_PREFIX
from graft.plan.quantities import CPU, MEMORY
from graft_dsl.checks.expression_types import ExpressionTyper
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.diagnostics import At
from graft_dsl.grammar.keys import POOL, TOP_LEVEL_KEYS
from graft_dsl.grammar.names import name_problem
from graft_dsl.kinds.commands import tree
from graft_dsl.reader.values import INVALID, ValueReader
from graft_dsl.suggest import format_names, quoted

# Reading


def read_pools(values: ValueReader, flow: FlowDecl, value: Any) -> None:
    if not isinstance(value, dict):
        values.report_wrong_type(TOP_LEVEL_KEYS["resources"].shape, value, ("resources",), "[resources]")
        return
    for name, entry in value.items():
        at = ("resources", name)
        if name.startswith(CLUSTER_PREFIX) or _is_cluster_table(name, entry):
            values.report.error(
                "GR017",
                "`cluster.…` pools are defined by the operator and cannot be declared in a flow",
                at,
                part="key",
                suggestion="remove the declaration and reference the pool in `uses`, or rename it",
            )
            continue
        if problem := name_problem(name):
            values.report.error("GR017", f"invalid name for a pool: {quoted(name)} {problem}", at, part="key")
            continue
        if name == MEMORY and isinstance(entry, str):
            values.report_wrong_type(
                POOL, entry, at, f'reserve memory on each node: resources = {{ memory = "{entry}" }}'
            )
            continue
        read = values.read(POOL, entry, at)
        if read is INVALID:
            flow.pools[name] = DeclaredPool(name, 0, 0, 0)  # avoid follow-up errors in `uses`
            continue
        if not entry or (isinstance(entry, dict) and entry.keys() == {"shared"}):
            suggestion = "add `limit = 2`: each flow that shares a pool states its limits" if entry else f"{name} = 2"
            values.report.error("GR019", f"the pool {quoted(name)} has no `limit` or `rate`", at, suggestion=suggestion)
        count, per_ms = read.get("rate", (0, 0))
        planned_name = SHARED_PREFIX + name if read.get("shared") else name
        flow.pools[name] = DeclaredPool(planned_name, read.get("limit", 0), count, per_ms)


def _is_cluster_table(name: str, value: Any) -> bool:
    """Return whether this is the table that TOML creates for `cluster.gpu = 2`."""
    return name == "cluster" and isinstance(value, dict) and not value.keys() & POOL.keys.keys()


def read_concurrency(values: ValueReader, flow: FlowDecl, value: Any) -> None:
    values.key, values.leaves = "concurrency", []
    read = values.read(TOP_LEVEL_KEYS["concurrency"].shape, value, ("concurrency",))
    flow.concurrency = None if read is INVALID else read
    values.leaves = []


# Checking


def check_flow_concurrency(flow: FlowDecl, typing: ExpressionTyper) -> None:
    if flow.concurrency is not None:
        _check_concurrency(flow, typing, None, None, flow.concurrency, ("concurrency",))


def check_node_resources(flow: FlowDecl, typing: ExpressionTyper, block: BlockDecl, node: NodeDecl) -> None:
    for name, count in node.keys.get("uses", {}).items():
        _check_use(flow, node, name, count)
    for name in node.keys.get("resources", {}):
        if name in flow.pools and name not in node.keys.get("uses", {}):
            _report_pool_as_resource(flow, node, name)
    if "priority" in node.keys:
        typing.type_of(block, node, node.keys["priority"], "int")
    if "concurrency" in node.keys:
        _check_concurrency(flow, typing, block, node, node.keys["concurrency"], (*node.at, "concurrency"))
    if node.flow is not None and node.flow.concurrency is not None and not ("concurrency" in node.keys or flow.is_call):
        flow.report.error(
            "GR227",
            f"the `[concurrency]` of {quoted(node.flow.name)} has no effect in a sub-flow of a DAG",
            (*node.at, "flow"),
            suggestion="call it from an async flow, or set `concurrency` on this node to limit only this node's steps",
        )
    if node.flow is not None and node.flow.hooks:
        flow.report.warning(
            "GR212",
            f"the hooks of {quoted(node.flow.name)} are not called in a sub-flow",
            (*node.at, "flow"),
            suggestion="define `[on]` in this file",
        )


def report_ignored_hosts(root: FlowDecl, flows: list[FlowDecl]) -> None:
    """Warn about sub-flows whose `hosts` differs from that of the root flow, which decides for the whole run."""
    hosts = root.host_sharing
    for flow in flows:
        if flow.hosts not in (None, hosts):
            flow.report.warning(
                "GR212",
                f"`hosts` has no effect in a sub-flow: it uses the {hosts} hosts of {quoted(root.name)}",
                ("hosts",),
                suggestion=f'set `hosts` to "{flow.hosts}" in {quoted(root.name)}',
            )


def _entry_location(node: NodeDecl, key: str, name: str) -> At:
    """Return the location of a table entry, or of the node if the entry is a default."""
    own = node.written.get(key)
    return (*node.at, key, name) if isinstance(own, dict) and name in own else node.at


def _report_pool_as_resource(flow: FlowDecl, node: NodeDecl, name: str) -> None:
    flow.report.error(
        "GR508",
        f"{quoted(name)} is a pool, but a node's `resources` lists machine resources",
        _entry_location(node, "resources", name),
        part="key",
        suggestion=f"uses = {{ {name} = 1 }}",
        notes=[("the pool is declared here", ("resources", name), "key", None)],
    )


def _check_use(flow: FlowDecl, node: NodeDecl, name: str, count: int) -> None:
    at = _entry_location(node, "uses", name)
    pool = flow.pools.get(name)
    if name.startswith(CLUSTER_PREFIX):
        return
    if pool is None:
        guess = flow.report.closest(name, flow.pools)
        hint = f"did you mean `{guess}`?" if guess else f"declare `{name} = {max(2, count)}` in `[resources]`"
        if name.startswith(SHARED_PREFIX):
            plain = name.removeprefix(SHARED_PREFIX)
            hint = f"use it as `{plain}`, and declare that pool with `shared = true`"
        if name in (CPU, MEMORY):
            hint = f"{name} is a machine resource: use `resources` instead of `uses`"
        flow.report.error(
            "GR504",
            f"{quoted(node.name)} uses the pool {quoted(name)}, which is not declared",
            at,
            part="key",
            expected=f"one of {format_names(flow.pools, limit=10)}" if flow.pools and guess is None else None,
            suggestion=hint,
        )
    elif pool.limit and count > pool.limit:
        flow.report.error(
            "GR505",
            f"{quoted(node.name)} requests {count} units of the pool {quoted(name)}, whose limit is {pool.limit}",
            at,
            expected=f"at most {pool.limit}",
            notes=[("the pool is declared here", ("resources", name), "value", None)],
        )


def _check_concurrency(
    flow: FlowDecl,
    typing: ExpressionTyper,
    block: BlockDecl | None,
    node: NodeDecl | None,
    options: dict[str, Any],
    at: At,
) -> None:
    if not options and not flow.report.errors:
        flow.report.error(
            "GR019",
            "`concurrency` is empty",
            at,
            part="key",
            expected="`limit`, `rate` or `key`",
            suggestion="limit = 1",
        )
    if isinstance(options.get("key"), Expr):
        typing.expect_strings(block, node, [options["key"]], "a concurrency key")
    if isinstance(options.get("rate"), Expr):
        typing.type_of(block, node, options["rate"], "string")
    if options.get("when_full") == "cancel_running" and "rate" in options and "limit" not in options:
        flow.report.warning(
            "GR212",
            '`when_full = "cancel_running"` has no effect without a `limit`',
            (*at, "when_full"),
            suggestion="add limit = 1",
        )
    if "max_queue" in options and options.get("when_full", "queue") != "queue":
        flow.report.warning(
            "GR212",
            f'`max_queue` has no effect with `when_full = "{options["when_full"]}"`',
            (*at, "max_queue"),
            suggestion="remove it",
        )


# Building


def build_concurrency(options: dict[str, Any] | None) -> Concurrency | None:
    if options is None:
        return None
    if isinstance(options.get("rate"), Expr):
        options = {**options, "rate": (1, 1000), "computed_rate": tree(options["rate"])}
    return Concurrency(**{"limit": NO_LIMIT if "rate" in options else 1, **options, "key": tree(options.get("key"))})


def build_uses(flow: FlowDecl, uses: dict[str, int]) -> tuple[tuple[str, int], ...]:
    """Return a node's units by the names that its pools have in the plan."""
    names = {name: pool.name for name, pool in flow.pools.items()}
    return tuple(sorted((names.get(name, name), count) for name, count in uses.items()))


def build_priority(priority: Expr) -> Any:
    """Return the priority expression, or None for the default."""
    return None if priority.tree == ("const", 0) else priority.tree
