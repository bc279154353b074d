"""The format-independent graph model: nested boxes, with edges between siblings.

Nodes can share a block in the plan, but each gets its own copy here, since statuses differ. If that makes the graph too
large, the innermost blocks are collapsed.

The block of an async flow has only its function. Its calls come from a run, as `Called` records.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict, deque
from collections.abc import Mapping
from graphlib import TopologicalSorter
from typing import Literal

from attrs import define, field, frozen

from graft.plan import Block, Node, Plan
from graft.plan.calls import is_async
from graft.plan.computed_limits import MAX_PARALLEL, expression_of, has_timeout
from graft.plan.error_types import without_class_patterns
from graft.plan.joins import DEFAULT_JOIN
from graft.plan.quantities import render_duration
from graft.plan.records import UNLIMITED_ATTEMPTS
from graft.statuses import BAD, FINAL
from graft_dsl.grammar.shapes import UNLIMITED

EdgeKind = Literal["need", "after", "catch"]
MAX_BOXES = 20_000
MAX_DETAIL = 60
UNDONE = "undone"
"""Shown instead of `succeeded` for a step whose effect was undone."""
UNKNOWN_CALLS = "its graph is known only as it runs"

SEVERITY: tuple[str, ...] = (
    "failed",
    "timed_out",
    "uncertain",
    "cancelling",
    "cancelled",
    "running",
    "backing_off",
    "waiting",
    "queued",
    "ready",
    "succeeded",
    UNDONE,
    "skipped",
    "pending",
)
"""Display precedence when a node's steps have different statuses."""

COLORS: dict[str, tuple[str, str]] = {
    "succeeded": ("#dcf5e3", "#2b8a4b"),
    UNDONE: ("#efe8fa", "#7048a8"),
    "failed": ("#fde0e0", "#c92a2a"),
    "timed_out": ("#fde0e0", "#c92a2a"),
    "cancelled": ("#eceef1", "#6b7280"),
    "cancelling": ("#eceef1", "#6b7280"),
    "skipped": ("#f6f7f9", "#a3aab5"),
    "running": ("#dbeafe", "#1d5fd0"),
    "backing_off": ("#fff1d6", "#b7791f"),
    "waiting": ("#fff1d6", "#b7791f"),
    "uncertain": ("#fbe3f4", "#a61e80"),
    "queued": ("#e9effb", "#5b7fc0"),
    "ready": ("#e9effb", "#5b7fc0"),
    "pending": ("#ffffff", "#8a93a2"),
}
"""Status -> (fill, line)."""
PLAIN = ("#ffffff", "#6b7686")


@frozen
class Edge:
    """An edge between siblings, by name. A catch edge is labeled with its error types."""

    source: str
    target: str
    kind: EdgeKind
    label: str = ""


@define(eq=False)
class Box:
    """A node. `detail` summarizes its action, and `done` and `total` count the items of a map."""

    name: str
    path: str
    kind: str
    detail: str
    mapped: bool
    status: str | None = None
    done: int = 0
    total: int = 0
    unsuccessful: dict[str, int] = field(factory=dict, kw_only=True)  # those among `done`, by status
    inner: Subgraph | None = None
    folded: bool = False
    note: str = ""
    line: str = ""  # the source location of a call or a nursery
    is_function: bool = False  # of an async flow

    @property
    def colors(self) -> tuple[str, str]:
        return PLAIN if self.status is None else COLORS.get(self.status, PLAIN)

    @property
    def caption(self) -> str:
        """The detail with the source location, for formats that omit `note`."""
        location = self.note if self.is_function else self.line
        return f"{self.detail} · {location}" if location else self.detail

    @property
    def title(self) -> str:
        """The name, with a progress count."""
        if self.total > 1 or (self.mapped and self.total):
            others = "".join(f", {count} {status}" for status, count in self.unsuccessful.items() if count)
            return f"{self.name} {self.done - sum(self.unsuccessful.values())}/{self.total}{others}"
        return f"{self.name} ×" if self.mapped else self.name


@define(eq=False)
class Subgraph:
    """One block. Invariant: `boxes` is in topological order."""

    boxes: list[Box] = field(factory=list)
    edges: list[Edge] = field(factory=list)
    finals: Subgraph | None = None


@define(eq=False)
class Graph:
    name: str
    doc: str
    picture: Subgraph


@frozen
class Called:
    """A call of an async flow with its `template`, or else a nursery or the flow itself with its `members`."""

    name: str
    line: str = ""
    template: Plan | None = None
    status: str | None = None  # of a nursery
    note: str = ""  # of the flow, shown on its function
    members: tuple[Called, ...] = ()
    edges: tuple[Edge, ...] = ()


def graph_of(
    plan: Plan,
    statuses: Mapping[str, str] | None = None,
    totals: Mapping[str, int] | None = None,
    calls: Mapping[str, Called] | None = None,
) -> Graph:
    """Return the drawing of a plan.

    `statuses` and `totals` (the sizes of maps) are keyed by step path, and `calls` by the node path of each async flow.
    """
    builder, top = _Builder(_fold(statuses or {}, totals or {}), calls or {}), Subgraph()
    builder.todo.append((plan, plan.root, top, ""))
    while builder.todo:  # breadth first, so that the innermost blocks are the ones collapsed
        builder.fill(*builder.todo.popleft())
    return Graph(plan.name, plan.doc, top)


class _Builder:
    def __init__(self, tallies: Mapping[str, _Tally], calls: Mapping[str, Called]) -> None:
        self._tallies, self._calls, self._count = tallies, calls, 0
        self.todo: deque[tuple[Plan, Block, Subgraph, str]] = deque()

    def fill(self, plan: Plan, block: Block, subgraph: Subgraph, prefix: str) -> None:
        parts = [(subgraph, block.nodes)]
        if block.finals:
            subgraph.finals = Subgraph()
            parts.append((subgraph.finals, block.finals))
        for part, nodes in parts:
            part.edges = _edges(nodes)
            part.boxes += (self._node(plan, node, node.name, prefix) for node in _ordered(nodes, part.edges))
        if is_async(block):
            flow = self._calls.get(prefix.removesuffix("/"), Called("", note=UNKNOWN_CALLS))
            function = next(box for box in subgraph.boxes if box.name == block.nodes[-1].name)
            function.note, function.is_function = flow.note, True
            self._add_calls(flow, subgraph, prefix)

    def _node(self, plan: Plan, node: Node, name: str, prefix: str) -> Box:
        box = _box(plan, node, name, prefix, self._tallies)
        self._count += 1
        if (index := node.action.opens()) is not None:
            box.folded = self._count > MAX_BOXES
            if not box.folded:
                box.inner = Subgraph()
                self.todo.append((plan, plan.blocks[index], box.inner, f"{box.path}/"))
        return box

    def _add_calls(self, parent: Called, subgraph: Subgraph, prefix: str) -> None:
        subgraph.edges += parent.edges
        for member in parent.members:
            if member.template is not None:
                box = self._node(member.template, member.template.root.nodes[0], member.name, prefix)
            else:
                box = Box(member.name, prefix + member.name, "nursery", "nursery", False, member.status)
                box.inner = Subgraph()
                self._add_calls(member, box.inner, prefix)
            box.line, box.note = member.line, ", ".join(filter(None, (member.line, box.note)))
            box.detail = f"nursery at {member.line}" if member.template is None else box.detail
            subgraph.boxes.append(box)


_INDEX = re.compile(r"\[[^\]]*\]")


@define
class _Tally:
    """Status counts for a node's steps and their items or iterations. `total` includes unstarted items."""

    steps: Counter[str] = field(factory=Counter)
    items: Counter[str] = field(factory=Counter)
    total: int | None = None


def _fold(statuses: Mapping[str, str], totals: Mapping[str, int]) -> dict[str, _Tally]:
    """Group steps by node path."""
    tallies: defaultdict[str, _Tally] = defaultdict(_Tally)
    for path, status in statuses.items():
        tally = tallies[_INDEX.sub("", path)]
        if not path.endswith("]"):
            tally.steps[status] += 1
        elif not path.rpartition("[")[0].endswith("]"):  # skip the iterations of an item
            tally.items[status] += 1
        if path in totals:
            tally.total = (tally.total or 0) + totals[path]
    return tallies


def _box(plan: Plan, node: Node, name: str, prefix: str, statuses: Mapping[str, _Tally]) -> Box:
    path = prefix + name
    box = Box(name, path, node.kind, _detail(plan, node), node.for_each is not None)
    tally = statuses.get(path)
    if tally is not None and (shown := tally.steps or tally.items):
        counts = tally.steps if tally.total is None and not tally.items else tally.items
        box.status = next((status for status in SEVERITY if status in shown), next(iter(shown)))
        box.total = tally.total or counts.total()
        box.done = sum(count for status, count in counts.items() if status in FINAL or status == UNDONE)
        if tally.total is not None:  # a map is counted as in `graft show`
            box.unsuccessful = {"failed": sum(counts[status] for status in BAD), "cancelled": counts["cancelled"]}
    elif statuses:
        box.status = "pending"
    box.note = ", ".join(_notes(node))
    return box


def _notes(node: Node) -> list[str]:
    notes = []
    if node.when is not None:
        notes.append("when …")
    if node.join != DEFAULT_JOIN:
        notes.append(node.join)
    if node.for_each is not None and node.for_each.max_parallel:
        notes.append(f"{node.for_each.max_parallel} at a time")
    elif expression_of(node, MAX_PARALLEL) is not None:
        notes.append("… at a time")
    if node.retry is not None and node.retry.attempts > 1:
        notes.append(f"{UNLIMITED if node.retry.attempts == UNLIMITED_ATTEMPTS else node.retry.attempts} attempts")
    if node.timeout_ms is not None:
        notes.append(f"timeout {render_duration(node.timeout_ms)}")
    elif has_timeout(node):
        notes.append("timeout …")
    if node.on_failure == "continue":
        notes.append("may fail")
    if node.ends:
        notes.append(f"ends {node.ends}")
    return notes


def _detail(plan: Plan, node: Node) -> str:
    text = node.action.summary() or node.kind
    if (index := node.action.opens()) is not None:
        block = plan.blocks[index]
        text = f"flow {block.name}" if block.kind == "flow" else block.kind
    text = " ".join(text.split())
    return text if len(text) <= MAX_DETAIL else text[: MAX_DETAIL - 1] + "…"


def _edges(nodes: tuple[Node, ...]) -> list[Edge]:
    known = {node.name for node in nodes}
    edges: list[Edge] = []
    caught = {(node.name, catch.to) for node in nodes for catch in node.catch}
    for node in nodes:
        edges += [Edge(source, node.name, "need") for source in node.needs if source in known]
        after = (source for source in node.after if (source, node.name) not in caught)
        edges += [Edge(source, node.name, "after") for source in after if source in known]
        labels: dict[str, list[str]] = {}
        for catch in node.catch:
            labels.setdefault(catch.to, []).extend(without_class_patterns(catch.on))
        edges += [Edge(node.name, to, "catch", ", ".join(on)) for to, on in labels.items() if to in known]
    return edges


def _ordered(nodes: tuple[Node, ...], edges: list[Edge]) -> list[Node]:
    """Sort nodes topologically, breaking ties by source order."""
    by_name = {node.name: node for node in nodes}
    sorter = TopologicalSorter[str](dict.fromkeys(by_name, ()))
    for edge in edges:
        sorter.add(edge.target, edge.source)
    return [by_name[name] for name in sorter.static_order()]
