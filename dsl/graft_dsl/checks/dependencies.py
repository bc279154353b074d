"""Name resolution, dependency edges and topological ordering.

`needs` and references to `.out` create edges that take part in the join. References to other fields, such as `.error`,
only order. A reference from inside a group to an outer node becomes an edge of the group. `catch` counts as an edge for
cycle detection.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Literal

import msgspec
from attrs import define, field

from graft.expressions.trees import NODE_FIELDS
from graft.plan.records import Layer
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.diagnostics import MAX_SUGGESTIONS, At, DiagnosticReport, NoteAt
from graft_dsl.grammar.affinity import written_anchors
from graft_dsl.suggest import quoted

FIELDS = frozenset(NODE_FIELDS)
EdgeKind = Literal["need", "after", "catch"]
PRE_MAP_KEYS = frozenset({"for_each", "when", "max_parallel"})
"""Keys evaluated before a map has items."""
PRE_LOOP_KEYS = PRE_MAP_KEYS | {"each_key", "repeat.every", "repeat.max"}
"""Keys evaluated before the first iteration of `repeat`."""


class Dependency(msgspec.Struct):
    """An incoming edge and the location that declares it."""

    kind: EdgeKind
    at: At
    part: Literal["key", "value"] = "value"


@define(eq=False)
class Links:
    """The incoming edges of each node, keyed by the name of their source in the same block."""

    flow: FlowDecl
    incoming: defaultdict[NodeDecl, dict[str, Dependency]] = field(factory=lambda: defaultdict(dict))

    def edges(self, node: NodeDecl) -> dict[str, Dependency]:
        return self.incoming[node]


def link_flow(flow: FlowDecl) -> bool:
    """Resolve all edges and sort every block. Return False if there is a cycle."""
    links = Links(flow)
    blocks = flow.blocks()
    for block in blocks:
        for node in (*block.nodes.values(), *block.finals.values()):
            _need_edges(links, block, node)
            _catch_edges(links, block, node)
            if "affinity" in node.keys:
                # Order a node after its anchors. `graft_dsl.checks.affinity` reports the invalid ones.
                for path, name in written_anchors(node.keys["affinity"]):
                    source, waiting = resolve_node(block, node, name)
                    if source is not None and source is not waiting and source.final == waiting.final:
                        _join_edge(links.edges(waiting), name, "after", (*node.at, *path))
            for leaf in node.leaves:
                _reference_edges(links, block, node, leaf)
            for attached in node.attachments():
                for leaf in attached.leaves:
                    _reference_edges(links, block, node, leaf, is_attached=True)
    acyclic = True
    for block in blocks:
        acyclic &= _order(links, block)
    return acyclic


def resolve_node(block: BlockDecl, node: NodeDecl, name: str) -> tuple[NodeDecl | None, NodeDecl]:
    """Resolve `name` from `node`. Return the match and its sibling that waits for it: `node` or an enclosing group."""
    waiting = node
    scope: BlockDecl | None = block
    while scope is not None:
        match = scope.find(name)
        if match is not None:
            return match, waiting
        if scope.owner is not None:
            waiting = scope.owner
        scope = scope.parent
    return None, waiting


def item_names(block: BlockDecl, node: NodeDecl, key: str = "with") -> dict[str, NodeDecl]:
    """Return the item variables visible under `key` of `node`, each with the node that binds it."""
    items: dict[str, NodeDecl] = {}
    mapped = node.step
    if mapped.is_mapped and key not in PRE_MAP_KEYS:
        items[mapped.keys.get("as", "item")] = mapped
    scope: BlockDecl | None = block
    while scope is not None and scope.owner is not None:
        if scope.owner.is_mapped:
            items.setdefault(scope.owner.keys.get("as", "item"), scope.owner)
        scope = scope.parent
    return items


def reads_previous_iteration(node: NodeDecl, waiting: NodeDecl, key: str) -> bool:
    """Return whether `key` of `node` can read the previous iteration of `waiting`: itself or an enclosing group."""
    return "repeat" in waiting.written and (node is not waiting or key not in PRE_LOOP_KEYS)


def index_source(block: BlockDecl, node: NodeDecl, key: str) -> tuple[NodeDecl, Layer] | None:
    """Return the loop or map that `index` refers to under `key` of `node`."""
    own = node.step
    if "repeat" in own.written and key not in PRE_LOOP_KEYS:
        return own, "loop"
    if own.is_mapped and key not in PRE_MAP_KEYS:
        return own, "map"
    scope: BlockDecl | None = block
    while scope is not None and scope.owner is not None:
        owner = scope.owner
        if "repeat" in owner.written:
            return owner, "loop"
        if owner.is_mapped:
            return owner, "map"
        scope = scope.parent
    return None


def _need_edges(links: Links, block: BlockDecl, node: NodeDecl) -> None:
    report = links.flow.report
    edges = links.edges(node)
    for index, name in enumerate(node.keys.get("needs", ())):
        at = (*node.at, "needs", index)
        source = (block.finals if node.final else block.nodes).get(name)
        if source is node:
            report.error("GR202", f"{quoted(name)} needs itself", at, suggestion="remove it, or name another node")
        elif source is None:
            _report_unknown_need(report, block, node, name, at)
        elif name in edges:
            report.warning("GR208", f"{quoted(name)} is listed twice", at)
        else:
            edges[name] = Dependency("need", at)


def _report_unknown_need(report: DiagnosticReport, block: BlockDecl, node: NodeDecl, name: str, at: At) -> None:
    match, waiting = resolve_node(block, node, name)
    if match is not None and match.final != node.final and waiting is node:
        text = (
            "is a `finally` node, so only other `finally` nodes can depend on it"
            if match.final
            else "always finishes before any `finally` node starts"
        )
        report.error("GR207", f"{quoted(name)} {text}", at, suggestion="remove it")
        return
    if match is not None:
        hint = f'set needs = ["{name}"] on the group {quoted(waiting.name)}'
        report.error(
            "GR207", f"{quoted(name)} is outside the group: only the group can depend on it", at, suggestion=hint
        )
        return
    group = None if report.errors > MAX_SUGGESTIONS else _group_with(block, name)
    if group is not None:
        hint = "remove it: a group waits for its own nodes" if group is node else f"depend on the group: `{group.name}`"
        report.error("GR207", f"{quoted(name)} is inside the group {quoted(group.name)}", at, suggestion=hint)
        return
    known = block.finals if node.final else block.nodes
    head = name.partition(".")[0]
    guess = head if head in known else report.closest(name, known)
    report.error(
        "GR201",
        f"{quoted(node.name)} needs {quoted(name)}, but there is no such node",
        at,
        suggestion=f"did you mean `{guess}`?" if guess not in (None, node.name) else None,
    )


def _group_with(block: BlockDecl, name: str) -> NodeDecl | None:
    groups = (node for node in block.nodes.values() if node.block is not None)
    return next((group for group in groups if group.block is not None and group.block.find(name)), None)


def _catch_edges(links: Links, block: BlockDecl, node: NodeDecl) -> None:
    report = links.flow.report
    for index, catch in enumerate(node.keys.get("catch", ())):
        name, at = catch.get("to"), (*node.at, "catch", index, "to")
        target = (block.finals if node.final else block.nodes).get(name)
        if name is None:
            continue
        if target is node:
            report.error(
                "GR206",
                f"{quoted(name)} cannot handle its own failure",
                at,
                suggestion="name another node, or use `retry`",
            )
        elif target is None:
            guess = report.closest(name, block.nodes)
            elsewhere = resolve_node(block, node, name)[0]
            text = "which is in a different scope" if elsewhere else "but there is no such node"
            hint = "define the handler in the same `nodes` or `finally` table" if elsewhere else None
            report.error(
                "GR205",
                f"a failure of {quoted(node.name)} goes to {quoted(name)}, {text}",
                at,
                suggestion=hint or (f"did you mean `{guess}`?" if guess not in (None, node.name) else None),
            )
        elif node not in target.caught:
            target.caught.append(node)
            node.handlers.append(target)
            links.edges(target)[node.name] = Dependency("catch", at)


def _reference_edges(links: Links, block: BlockDecl, node: NodeDecl, leaf: Expr, *, is_attached: bool = False) -> None:
    """Add an edge for each reference in `leaf`. Those of an `undo` or `check` count for its parent node."""
    for ref in leaf.parsed.refs:
        name, _, attribute = ref.partition(".")
        if attribute not in FIELDS:
            continue
        source, waiting = resolve_node(block, node, name)
        if source is None or (source is node and (is_attached or attribute == "key")):
            continue
        if source is waiting:
            if attribute != "out" or not reads_previous_iteration(node, waiting, leaf.key):
                _report_self_reference(links.flow.report, node, waiting, leaf, ref)
        elif source.final and not waiting.final:
            links.flow.report.error(
                "GR209",
                f"{quoted(name)} is a `finally` node, so it runs after all other nodes",
                leaf.at,
                span=ref_span(leaf, ref),
                suggestion="only another `finally` node can read it",
            )
        elif source.final == waiting.final:
            _join_edge(links.edges(waiting), name, "need" if attribute == "out" else "after", leaf.at)
            if attribute in ("out", "status"):
                waiting.reads[source] = None


def _join_edge(edges: dict[str, Dependency], name: str, kind: EdgeKind, at: At) -> None:
    """Add or upgrade an edge. "catch" takes precedence over "need", and "need" over "after"."""
    old = edges.get(name)
    if old is None or (old.kind == "after" and kind == "need"):
        edges[name] = Dependency(kind, at)


def _report_self_reference(report: DiagnosticReport, node: NodeDecl, waiting: NodeDecl, leaf: Expr, ref: str) -> None:
    if node is waiting:
        text = f"{quoted(node.name)} cannot read its own {quoted(ref)} before it has finished"
        hint = "read it in another node, or use `repeat` to read the previous iteration's result"
        if "repeat" in node.written:
            hint = "only the previous iteration's `out` is available, and not in `when` or `for_each`"
            if leaf.key in ("max_parallel", "repeat.every", "repeat.max"):
                hint = f"`{leaf.key}` is evaluated once, before the first iteration"
    else:
        text = f"{quoted(node.name)} is inside the group {quoted(waiting.name)} and cannot read its {quoted(ref)}"
        hint = "read the nodes of the group directly by name"
    report.error("GR202", text, leaf.at, span=ref_span(leaf, ref), suggestion=hint)


def ref_span(leaf: Expr, ref: str) -> tuple[int, int] | None:
    """Return the span of the variable `ref` in a template."""
    stack = [leaf.parsed.tree]
    while stack:
        tree = stack.pop()
        if not isinstance(tree, tuple):
            continue
        if tree[:1] == ("var",) and tree[1] == ref:
            span: tuple[int, int] = leaf.parsed.span(tree)
            return span
        stack.extend(tree[1:])
    return None


# Ordering


def _order(links: Links, block: BlockDecl) -> bool:
    """Sort a block topologically, and fill in each node's `needs` and `after`."""
    acyclic = True
    for group in (block.nodes, block.finals):
        nodes = list(group.values())
        for node in nodes:
            _store_edges(links, node, group)
        ordered = _sorted(links, nodes)
        if len(ordered) < len(nodes):
            acyclic = False
            done = set(map(id, ordered))
            rest = [node for node in nodes if id(node) not in done]
            for cycle in _cycles(links, rest, group):
                _report_cycle(links, cycle)
            ordered += rest
        block.order += ordered
    for index, node in enumerate(block.order):
        node.index = index
    return acyclic


def _store_edges(links: Links, node: NodeDecl, group: dict[str, NodeDecl]) -> None:
    edges = links.edges(node)
    if not edges:
        return
    if node.caught:  # only the catch starts it, so references merely order
        node.after = sorted(edges)
        return
    for name in sorted(edges):
        if edges[name].kind == "need":
            node.needs.append(name)
            node.needed.append(group[name])
        else:
            node.after.append(name)


def _sorted(links: Links, nodes: list[NodeDecl]) -> list[NodeDecl]:
    """Sort with Kahn's algorithm, breaking ties by declaration order."""
    in_degree = {node: len(links.edges(node)) for node in nodes}
    successors: dict[str, list[NodeDecl]] = {}
    for node in nodes:
        for name in links.edges(node):
            successors.setdefault(name, []).append(node)
    ready = deque(node for node in nodes if not in_degree[node])
    ordered = []
    while ready:
        node = ready.popleft()
        ordered.append(node)
        for successor in successors.get(node.name, ()):
            in_degree[successor] -= 1
            if not in_degree[successor]:
                ready.append(successor)
    return ordered


def _cycles(links: Links, rest: list[NodeDecl], group: dict[str, NodeDecl]) -> Iterable[list[NodeDecl]]:
    """Yield one short cycle per strongly connected component, starting at its first declared node."""
    position = {id(node): index for index, node in enumerate(rest)}
    for component in _components(links, rest, group, position):
        cycle = _cycle_through(
            links, min(component, key=lambda node: position[id(node)]), set(map(id, component)), group
        )
        if cycle is not None:
            yield cycle


def _components(
    links: Links, rest: list[NodeDecl], group: dict[str, NodeDecl], position: dict[int, int]
) -> Iterable[list[NodeDecl]]:
    """Yield the nontrivial strongly connected components (Tarjan 1972, iterative)."""
    preorder: dict[int, int] = {}
    low: dict[int, int] = {}
    path: list[NodeDecl] = []
    on_path: set[int] = set()
    # `work` replaces the call stack, which a long chain of nodes would overflow. Each entry holds a node and its
    # remaining edges: `break` descends along an edge, and the loop's `else` returns from the node.
    for start in rest:
        work: list[tuple[NodeDecl, Iterator[NodeDecl]]] = [] if id(start) in preorder else [(start, iter(()))]
        while work:
            node, sources = work[-1]
            key = id(node)
            if key not in preorder:
                preorder[key] = low[key] = len(preorder)
                path.append(node)
                on_path.add(key)
                sources = iter([group[name] for name in links.edges(node) if id(group[name]) in position])
                work[-1] = (node, sources)
            for source in sources:
                if id(source) not in preorder:
                    work.append((source, iter(())))
                    break
                if id(source) in on_path:
                    low[key] = min(low[key], preorder[id(source)])
            else:
                work.pop()
                if work:
                    parent = id(work[-1][0])
                    low[parent] = min(low[parent], low[key])
                if low[key] == preorder[key]:
                    component = _pop_component(path, node)
                    on_path -= set(map(id, component))
                    if len(component) > 1:
                        yield component


def _pop_component(path: list[NodeDecl], node: NodeDecl) -> list[NodeDecl]:
    """Pop the stack down to and including `node`."""
    component: list[NodeDecl] = []
    while not component or component[-1] is not node:
        component.append(path.pop())
    return component


def _cycle_through(
    links: Links, start: NodeDecl, members: set[int], group: dict[str, NodeDecl]
) -> list[NodeDecl] | None:
    """Return the shortest cycle through `start`."""
    parents: dict[int, NodeDecl] = {}
    queue = deque([start])
    while queue:
        node = queue.popleft()
        for name in links.edges(node):
            source = group[name]
            if source is start:
                path = [node]
                while path[-1] is not start:
                    path.append(parents[id(path[-1])])
                return path[::-1]
            if id(source) in members and id(source) not in parents:
                parents[id(source)] = node
                queue.append(source)
    return None


MAX_CYCLE_SHOWN = 12


def _report_cycle(links: Links, cycle: list[NodeDecl]) -> None:
    ring = [*cycle, cycle[0]]
    names = [node.name for node in ring]
    if len(names) > MAX_CYCLE_SHOWN:
        names = [*names[: MAX_CYCLE_SHOWN - 2], f"… ({len(names) - MAX_CYCLE_SHOWN} more)", *names[-2:]]
    steps = list(pairwise(ring))
    edges = [links.edges(node)[source.name] for node, source in steps]
    verbs = {"need": "waits for", "after": "waits for", "catch": "is started by a failure of"}
    notes: list[NoteAt] = [
        (f"{quoted(node.name)} {verbs[edge.kind]} {quoted(source.name)}", edge.at, "value", None)
        for (node, source), edge in list(zip(steps, edges, strict=True))[:MAX_CYCLE_SHOWN]
    ]
    links.flow.report.error(
        "GR203",
        f"dependency cycle: {' -> '.join(names)}",
        edges[0].at,
        label=str(notes[0][0]),
        suggestion="remove one of these edges",
        notes=notes[1:],
    )
