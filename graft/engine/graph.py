"""Adjacency indexes over a plan. They are derived on load and never stored."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Any, Final, Literal, NamedTuple

from attrs import evolve, field, frozen

from graft.engine.records import NONE, SPARE_VOTERS, Binding, Constraint, Member, Rules, Scope, Spread, Stay
from graft.namespaces import namespace_of, qualify
from graft.plan import Block, Concurrency, Node, Plan, Tree, decode, plan_hash
from graft.plan.actions import ValueAction, evaluated_fields
from graft.plan.apps import APP_SLOT
from graft.plan.blocking import read_waits
from graft.plan.calls import is_async
from graft.plan.computed_limits import limits_at
from graft.plan.hooks import hook_plan
from graft.plan.joins import RULES
from graft.plan.memo import plan_memo
from graft.plan.named_queues import DEFAULT_QUEUE
from graft.plan.placement import anchor_names
from graft.plan.pools import CLUSTER_PREFIX, SHARED_PREFIX, has_prefix, key_text
from graft.plan.quantities import Amounts
from graft.plan.undo_blocks import undo_block, undoable

NEED: Final = 0  # counts towards the join rule
AFTER: Final = 1  # only orders
CATCH: Final = 2  # starts the target of a catch

JOB: Final = "@"
"""The prefix that turns an external executor's name into a `Requirements.kind`."""

ELSEWHERE: Final = (JOB, APP_SLOT)
"""The prefixes of the kinds whose attempts run outside the member, and so do not count towards its total."""

REMOVED_ACTION: Final = ValueAction(("const", None))
"""The placeholder action of a node that an upgrade removed."""

Role = Literal["body", "undo", "check"]
"""The purpose of a block. Undo and check blocks are derived from body blocks."""


class Requirements(NamedTuple):
    """A step's requirements for a member: node kind, `runs_on` labels ("*" matches any value) and resources.

    The labels of an app's step apply to the member's workers: `flow`, and `queue` unless that is the default one.
    """

    kind: str
    labels: tuple[tuple[str, str], ...] = ()
    needs: Amounts = ()
    affinity: Rules | tuple[()] = ()  # required rules; an empty tuple is cheaper to hash, and still sorts

    @property
    def queue(self) -> str:
        """The queue of an app's step."""
        return dict(self.labels).get("queue", DEFAULT_QUEUE)

    @property
    def spreads(self) -> tuple[Spread, ...]:
        return self.affinity.spreads if self.affinity else ()

    @property
    def stays_on(self) -> str:
        """The member with the run's files, if the step waits for that, or else an empty string."""
        constraints = self.affinity.constraints if self.affinity else ()
        return next((rule.value for rule in constraints if rule.kind == "stay"), "")

    @property
    def spares_voters(self) -> bool:
        return SPARE_VOTERS in self.affinity.constraints if self.affinity else False

    def admits(self, member: Member) -> bool:
        """Return whether a member meets the affinity rules other than spreads."""
        return not self.affinity or self.affinity.admits(member)


Uses = tuple[tuple[str, int], ...]
"""The units that an attempt holds, by full pool name: `FLOW/NAME`, `shared.NAME` or `cluster.NAME`."""


class QueueLine(NamedTuple):
    """The member requirements and pool units that a queued step waits for."""

    requirements: Requirements
    uses: Uses = ()
    preferred: Rules | None = None

    def bound_to(self, binding: Binding) -> QueueLine:
        """Return this line with a step's affinity rules."""
        required, preferred = (rules if any(rules) else None for rules in binding[:2])
        return QueueLine(self.requirements._replace(affinity=required or ()), self.uses, preferred)

    def staying(self, stay: Stay) -> QueueLine:
        """Return this line for a step that waits for the member with its run's files, or no longer does."""
        if not stay.until:
            return self._replace(preferred=Rules((Constraint("same_as", stay.member, ""),)))
        return self.requiring(Constraint("stay", stay.member, ""))

    def requiring(self, constraint: Constraint) -> QueueLine:
        """Return this line with one more required constraint."""
        rules = self.requirements.affinity or Rules()
        rules = rules._replace(constraints=(*rules.constraints, constraint))
        return self._replace(requirements=self.requirements._replace(affinity=rules))


@frozen
class BlockGraph:
    """An indexed block. A node's ordinal is its index in `nodes`.

    `body` and `finals` list ordinals in source order; a node in neither was removed by an upgrade. `path` names the
    enclosing flow and groups.

    `successors[i]` holds `(ordinal, edge kind)` pairs and `need_sources[i]` the dependencies of node `i`. `needs`,
    `afters` and `catches` count incoming edges. Edges from the body into `finally` are omitted, since it waits for the
    whole body. `raced` holds race participants and their successors, which stay in memory so that losers can be
    cancelled.
    """

    block: Block
    nodes: Sequence[Node]
    lines: Sequence[QueueLine]
    path: tuple[str, ...]
    body: tuple[int, ...]
    finals: tuple[int, ...]
    ordinals: dict[str, int]
    successors: Sequence[tuple[tuple[int, int], ...]]
    need_sources: Sequence[tuple[int, ...]]
    needs: Sequence[int]
    afters: Sequence[int]
    catches: Sequence[int]
    raced: Set[int]
    sources: tuple[int, ...]
    final_sources: tuple[int, ...]
    read_waits: Mapping[int, tuple[int, ...]] = field(factory=dict, hash=False)  # see `read_waits`
    role: Role = "body"
    undo: int | None = None  # the block that undoes this one
    undoable: Set[int] = frozenset()  # the nodes that have something to undo
    origins: Sequence[int] = ()  # in an undo block: the ordinal that each node undoes
    checks: Mapping[int, int] = field(factory=dict, hash=False)  # node -> the block of its `check`
    is_async: bool = False  # it is an async flow, or undoes one
    journal: Any = field(default=None, eq=False, repr=False)  # the `Journal` whose calls extend such a block in a scope
    declared: BlockGraph | None = field(default=None, eq=False, repr=False)  # the graph that they extend

    @property
    def static(self) -> BlockGraph:
        """The graph without any calls."""
        return self.declared or self

    def origin(self, kind: str, ordinal: int) -> int:
        """Return the ordinal of the step that undo step `ordinal` compensates, in a scope of `kind`."""
        return ordinal if kind == "map" else self.origins[ordinal]

    def descendants(self, ordinals: Iterable[int]) -> set[int]:
        """Return the transitive successors of the given nodes."""
        reached: set[int] = set()
        stack = list(ordinals)
        while stack:
            for target, _ in self.successors[stack.pop()]:
                if target not in reached:
                    reached.add(target)
                    stack.append(target)
        return reached


@frozen
class PlanGraph:
    """An indexed plan. `blocks` holds the plan's own blocks, followed by the derived undo and check blocks."""

    plan: Plan
    hash: str
    blocks: tuple[BlockGraph, ...]
    hooks: Mapping[str, PlanGraph] = field(factory=dict, hash=False)
    anchors: frozenset[str] | None = None  # see `anchor_names`


def plan_graph(plan: Plan, hash: str) -> PlanGraph:
    # The graph keeps its plan alive, so the id is not reused.
    return plan_memo.call((id(plan), hash), _plan_graph, plan, hash)


def _plan_graph(plan: Plan, hash: str) -> PlanGraph:
    paths = _paths(plan)
    blocks = [_block_graph(*pair) for pair in zip(plan.blocks, paths, strict=True)]
    for number, graph in enumerate(blocks):
        if reads := read_waits(plan, graph.block, graph.ordinals):
            blocks[number] = evolve(graph, read_waits=reads)
    for number, nodes in enumerate(undoable(plan.blocks)):
        if nodes:
            undo, body = undo_block(plan.blocks[number], nodes), blocks[number].body
            origins = tuple(body[i] for i in undo.origins)
            blocks[number] = evolve(blocks[number], undo=len(blocks), undoable=frozenset(body[i] for i in nodes))
            derived = _block_graph(undo.block, paths[number])
            blocks.append(evolve(derived, role="undo", origins=origins, is_async=blocks[number].is_async))
    for number in range(len(blocks)):
        checks = {i: node.check for i, node in enumerate(blocks[number].nodes) if node.check is not None}
        if checks:
            blocks[number] = evolve(blocks[number], checks={i: len(blocks) + n for n, i in enumerate(checks)})
            blocks += [_check_graph(check, blocks[number]) for check in checks.values()]
    hooks = {hook.name: _hook_graph(plan, hook) for hook in plan.hooks}
    return PlanGraph(plan, hash, tuple(blocks), hooks, anchor_names(plan))


def added_graph(data: bytes) -> PlanGraph:
    """Decode and index a plan that a step added."""
    plan = decode(data)
    return plan_graph(plan, plan_hash(plan))


def _hook_graph(plan: Plan, hook: Node) -> PlanGraph:
    derived = hook_plan(plan, hook)
    return plan_graph(derived, plan_hash(derived))


def _check_graph(check: Node, parent: BlockGraph) -> BlockGraph:
    """Build a block that holds only a `check`. Its failure does not fail the step."""
    block = Block("group", check.name, (evolve(check, on_failure="continue"),), directory=parent.block.directory)
    return evolve(_block_graph(block, parent.path), role="check")


def _paths(plan: Plan) -> list[tuple[str, ...]]:
    """Return the names of the enclosing flow and groups for each block. Pools, keys and caches are named after them."""
    paths: list[tuple[str, ...]] = [(qualify(plan.namespace, block.name),) for block in plan.blocks]
    for i, block in enumerate(plan.blocks):  # parents precede their children
        for node in (*block.nodes, *block.finals):
            opened = node.action.opens()
            if opened is not None and plan.blocks[opened].kind == "group":
                paths[opened] = (*paths[i], node.name)
    return paths


def pool_name(flow: str, name: str) -> str:
    """Return a pool's full name. Pools are private to their flow unless they are shared or cluster-wide."""
    if has_prefix(name, CLUSTER_PREFIX):
        return name
    if has_prefix(name, SHARED_PREFIX):
        return qualify(namespace_of(flow), name)
    return f"{flow}/{name}"


def _line(node: Node, flow: str) -> QueueLine:
    if executor := node.executor:  # its resources are the executor's, not the member's
        requirements = Requirements(JOB + executor, node.runs_on)
    else:
        requirements = Requirements(node.kind, node.runs_on, node.resources)
    return QueueLine(requirements, tuple((pool_name(flow, name), count) for name, count in node.uses))


def _edges(nodes: Sequence[Node], ordinals: Mapping[str, int]) -> list[tuple[int, int, int]]:
    """Return the source, target and kind of each edge. A `catch` replaces any other edge between the same nodes."""
    caught: dict[int, set[int]] = {}  # target -> its sources
    for source, node in enumerate(nodes):
        for catch in node.catch:
            caught.setdefault(ordinals[catch.to], set()).add(source)

    edges: list[tuple[int, int, int]] = []
    for target, node in enumerate(nodes):
        handled = caught.get(target, set())
        for source in sorted(handled):
            edges.append((source, target, CATCH))
        for kind, names in ((NEED, node.needs), (AFTER, node.after)):
            for name in names:
                if ordinals[name] not in handled:
                    edges.append((ordinals[name], target, kind))
    return edges


def _block_graph(block: Block, path: tuple[str, ...]) -> BlockGraph:
    """Number the nodes of a block, and index its edges."""
    # Steps are stored by ordinal. So after an upgrade `places` gives the order, and a removed node leaves a stand-in.
    declared = {node.name: node for node in block.nodes + block.finals}
    nodes = tuple(declared.get(name) or Node(name, REMOVED_ACTION) for name in block.places or declared)
    ordinals = {node.name: i for i, node in enumerate(nodes) if node.name in declared}
    body = tuple(ordinals[node.name] for node in block.nodes)
    finals = tuple(ordinals[node.name] for node in block.finals)
    in_finally = frozenset(finals)

    successors: list[list[tuple[int, int]]] = [[] for _ in nodes]
    need_sources: list[list[int]] = [[] for _ in nodes]
    in_degrees = ([0] * len(nodes), [0] * len(nodes), [0] * len(nodes))  # by kind of edge
    for source, target, kind in _edges(nodes, ordinals):
        if (source in in_finally) != (target in in_finally):
            continue  # `finally` waits for the whole body anyway.
        successors[source].append((target, kind))
        in_degrees[kind][target] += 1
        if kind == NEED:
            need_sources[target].append(source)

    free = [i for i in sorted(ordinals.values()) if not any(counts[i] for counts in in_degrees)]
    return BlockGraph(
        block,
        nodes,
        tuple(_line(node, path[0]) for node in nodes),
        path,
        body,
        finals,
        ordinals,
        tuple(map(tuple, successors)),
        tuple(map(tuple, need_sources)),
        needs=tuple(in_degrees[NEED]),
        afters=tuple(in_degrees[AFTER]),
        catches=tuple(in_degrees[CATCH]),
        raced=_raced(nodes, need_sources, successors),
        sources=tuple(i for i in free if i not in in_finally),
        final_sources=tuple(i for i in free if i in in_finally),
        is_async=is_async(block),
    )


def _raced(
    nodes: tuple[Node, ...], need_sources: list[list[int]], successors: list[list[tuple[int, int]]]
) -> frozenset[int]:
    runners = {source for i, node in enumerate(nodes) if RULES[node.join].is_race for source in need_sources[i]}
    return frozenset(runners | {target for runner in runners for target, _ in successors[runner]})


def level_in(scope: Scope, node: Node) -> int:
    """Return how many `Node.layers` enclose a step of `scope`."""
    if scope.node == NONE:
        return 0
    return 1 if scope.kind == "map" or node.for_each is None else 2


def is_item(node: Node, level: int) -> bool:
    """Return whether `priority`, `concurrency` and `repeat` apply at this level of a node."""
    return level == (node.for_each is not None)


def needs_decision(node: Node, level: int) -> bool:
    """Return whether a step at this level of a node has expressions to evaluate before it can proceed."""
    if level == 0 and node.when is not None:
        return True
    if node.computed_limits and limits_at(node, level):
        return True
    if node.concurrency is not None and node.concurrency.computed_rate is not None and is_item(node, level):
        return True
    waits = node.priority is not None or node.concurrency is not None
    if (
        waits
        and is_item(node, level)
        and any(tree is not None and tree[0] != "const" for tree in _scheduling_expressions(node))
    ):
        return True
    if (layer := node.layer(level)) is not None:
        return layer == "map"
    action = type(node.action)
    return not action.is_task and bool(evaluated_fields(action))


def _scheduling_expressions(node: Node) -> tuple[Tree | None, ...]:
    """Return the priority and concurrency key expressions, which are evaluated per item."""
    return node.priority, None if node.concurrency is None else node.concurrency.key


def constant_priority(node: Node) -> int:
    """Return a node's priority if it is constant, or else 0."""
    return node.priority[1] if node.priority is not None and node.priority[0] == "const" else 0


def constant_key(policy: Concurrency) -> str:
    """Return a concurrency key if it is constant, or else the shared key ""."""
    return key_text(policy.key[1]) if policy.key is not None and policy.key[0] == "const" else ""


def is_task(node: Node) -> bool:
    return node.action.is_task
