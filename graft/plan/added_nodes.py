"""Plans for nodes that a step adds at run time.

The nodes are either copies of declared nodes with new inputs (`NextNode`) or a compiled graph. They form block 1, which
the step opens as a group. Block 0 is empty and only names the flow.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import count
from typing import Any, Final

import msgspec
from attrs import evolve, field, frozen

from graft.plan.actions import SleepAction
from graft.plan.joins import DEFAULT_JOIN
from graft.plan.placement import required_anchors
from graft.plan.quantities import MAX_DURATION_MS
from graft.plan.queueing import MAX_PRIORITY
from graft.plan.records import Block, Node, Plan
from graft.plan.references import decode_and_validate
from graft.plan.trees import Tree

GROUP: Final = 1  # index of the block that the step opens
MAX_NODES: Final = 10_000  # added per run
MAX_LEVELS: Final = 100  # nesting depth of additions
MAX_ADDED_BYTES: Final = 6 << 20  # encoded size of one addition
MAX_KEY: Final = 200  # characters of an idempotency key

COPIES: Final = "copies"
"""The `doc` that marks a plan of copied nodes. Name resolution skips such plans."""

INPUTS: Final = ("with_", "env")
"""The action fields that can receive `NextNode.given`, in order of preference."""


@frozen
class NextNode:
    """A request for another step of node `name`. `given` overrides its inputs."""

    name: str
    given: dict[str, Any] = field(factory=dict, hash=False)
    delay_ms: int = 0
    priority: int = 0
    key: str = ""  # idempotency key; "" for the default


class InvalidAddition(ValueError):
    """The nodes that a step tried to add are invalid."""


def encode_next(nodes: Sequence[NextNode]) -> bytes:
    return msgspec.json.encode({"next": nodes})


def read_added(data: bytes) -> tuple[NextNode, ...] | Plan:
    """Decode the output of `encode_next`, or a plan. Raises InvalidAddition."""
    try:
        document = msgspec.json.decode(data)
        if "next" not in document:
            return decode_and_validate(data)
        requests = msgspec.convert(document["next"], tuple[NextNode, ...])
    except Exception as error:
        raise InvalidAddition(f"cannot decode the added nodes: {error}") from None
    for request in requests:
        if not 0 <= request.delay_ms <= MAX_DURATION_MS:
            raise InvalidAddition(f"the delay of `{request.name}` must be between zero and a century")
        if abs(request.priority) > MAX_PRIORITY:
            raise InvalidAddition(
                f"the priority of `{request.name}` must be between -{MAX_PRIORITY} and {MAX_PRIORITY}"
            )
        if len(request.key) > MAX_KEY:
            raise InvalidAddition(f"the idempotency key of `{request.name}` has more than {MAX_KEY} characters")
    return requests


def embed_plan(plan: Plan, flow: Block) -> Plan:
    """Embed a compiled flow's nodes in `flow`, relative to its directory."""
    opened = _BlockCopies([(plan, node) for node in plan.root.nodes])
    nodes = tuple(opened.relocate(plan, node) for node in plan.root.nodes)
    blocks = [evolve(block, directory=_join_paths(flow.directory, block.directory)) for block in opened.blocks]
    return _group_in(flow, nodes, blocks)


def _join_paths(outer: str, inner: str) -> str:
    return f"{outer}/{inner}" if outer and inner else outer or inner


def _group_in(flow: Block, nodes: tuple[Node, ...], blocks: Iterable[Block], doc: str = "") -> Plan:
    return Plan(flow.name, (Block("flow", flow.name, ()), Block("group", flow.name, nodes), *blocks), doc=doc)


def plan_of_next(flow: Block, requests: Iterable[tuple[Plan, Node, NextNode]]) -> Plan:
    """Build a plan that copies each requested node, deduplicated by key. Raises InvalidAddition."""
    unique = {request.key or number: (plan, node, request) for number, (plan, node, request) in enumerate(requests)}
    opened = _BlockCopies([(plan, node) for plan, node, _ in unique.values()])
    names = _names_of_copies(node.name for _, node, _ in unique.values())
    nodes: list[Node] = []
    for name, (plan, node, request) in zip(names, unique.values(), strict=True):
        if anchor := next(required_anchors(plan, node), None):
            raise InvalidAddition(
                f"a copy of `{node.name}` cannot wait for `{anchor}`, as its `affinity` requires: "
                "put both in a group and add that"
            )
        nodes += _copy_node(opened.relocate(plan, node), request, name)
    return _group_in(flow, tuple(nodes), opened.blocks, COPIES)


def _names_of_copies(nodes: Iterable[str]) -> Iterator[str]:
    """Yield unique names, adding a numeric suffix to repeats."""
    taken, numbers = set[str](), defaultdict[str, Iterator[int]](lambda: count(2))
    for node in nodes:
        name = node
        while name in taken:
            name = f"{node}-{next(numbers[node])}"
        taken.add(name)
        yield name


def _copy_node(node: Node, request: NextNode, name: str) -> list[Node]:
    """Copy a node without its dependencies, preceded by a sleep if a delay was requested."""
    action: Any = node.action
    if request.given:
        inputs = next((attribute for attribute in INPUTS if hasattr(action, attribute)), None)
        if inputs is None:
            raise InvalidAddition(f"`{node.name}` takes no inputs: a `{node.kind}` node has neither `with` nor `env`")
        action = evolve(action, **{inputs: _override_inputs(getattr(action, inputs), request.given)})
    delay = f"{name}.delay"  # cannot collide with a user's node
    copy = evolve(
        node,
        name=name,
        action=action,
        needs=(delay,) if request.delay_ms else (),
        after=(),
        join=DEFAULT_JOIN,
        when=None,
        catch=(),
        ends=None,
        priority=("const", request.priority) if request.priority else node.priority,
        key=request.key,
    )
    return [Node(delay, SleepAction(("const", request.delay_ms))), copy] if request.delay_ms else [copy]


def _override_inputs(own: Tree, overrides: dict[str, Any]) -> Tree:
    """Override a node's inputs by name."""
    if own[0] != "dict":
        return literal(overrides)
    retained = [entry for entry in own[1:] if entry[0][1] not in overrides]
    return ("dict", *retained, *literal(overrides)[1:])


def literal(value: Any) -> Tree:
    """Convert a JSON value to an expression, without treating strings as templates."""
    if isinstance(value, dict):
        return ("dict", *((("const", name), literal(item)) for name, item in value.items()))
    return ("list", *map(literal, value)) if isinstance(value, (list, tuple)) else ("const", value)


class _BlockCopies:
    """Renumbered copies of the blocks that copied nodes open. Parents still precede their children."""

    def __init__(self, copied: Sequence[tuple[Plan, Node]]) -> None:
        self.blocks: list[Block] = []
        self._numbers: dict[tuple[int, int], int] = {}  # by `id(plan)` and original index
        for plan in {id(plan): plan for plan, _ in copied}.values():
            reachable = sorted(_reachable_blocks(plan, [node for source, node in copied if source is plan]))
            first = GROUP + 1 + len(self.blocks)
            self._numbers |= {(id(plan), old): first + offset for offset, old in enumerate(reachable)}
            self.blocks += [self._moved_block(plan, plan.blocks[old]) for old in reachable]

    def _moved_block(self, plan: Plan, block: Block) -> Block:
        nodes, finals = (
            tuple(self.relocate(plan, node) for node in section) for section in (block.nodes, block.finals)
        )
        return evolve(block, nodes=nodes, finals=finals)

    def relocate(self, plan: Plan, node: Node) -> Node:
        """Return `node`, redirected to the copy of its block."""
        action: Any = node.action
        opened = action.opens()
        return node if opened is None else evolve(node, action=evolve(action, block=self._numbers[id(plan), opened]))


def _reachable_blocks(plan: Plan, nodes: list[Node]) -> set[int]:
    """Return the indexes of all blocks reachable from `nodes`."""
    reachable: set[int] = set()
    pending = list(nodes)
    for node in pending:
        opened = node.action.opens()
        if opened is not None and opened not in reachable:
            reachable.add(opened)
            pending += (*plan.blocks[opened].nodes, *plan.blocks[opened].finals)
    return reachable
