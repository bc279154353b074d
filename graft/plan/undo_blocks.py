"""Derivation of the block that compensates another block.

It has a node `charge.undo` for each undoable node `charge`, with the edges reversed. Undoing a scope is then just
running another scope.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
from attrs import evolve

from graft.plan.calls import is_function
from graft.plan.records import Block, Node, Retry

SUFFIX: Final = ".undo"
MAX_PAIRS: Final = 64
"""The edge budget for bypassing a node without an undo. Above it, the node stays as a skipped junction."""


class UndoBlock(msgspec.Struct, frozen=True):
    """An undo block, and the ordinal that each of its nodes undoes, in reverse source order."""

    block: Block
    origins: tuple[int, ...]


def undone_path(path: str) -> str | None:
    """Return the subject of an undo, such as `ship/label` for `ship.undo/label.undo`, or None for other steps."""
    return path.replace(SUFFIX, "") if SUFFIX in path.rpartition("/")[2] else None


def undo_paths(path: str) -> Iterator[str]:
    """Yield the possible paths of a step's undo, such as `ship/label.undo` and `ship.undo/label.undo`."""
    parts = path.split("/")
    for at in reversed(range(len(parts))):
        name, bracket, item = parts[at].partition("[")
        parts[at] = name + SUFFIX + bracket + item
        yield "/".join(parts)


def undoable(blocks: Sequence[Block]) -> list[frozenset[int]]:
    """Return, for each block, the ordinals of nodes that have, contain or may add an undo."""
    ordinals: list[frozenset[int]] = [frozenset()] * len(blocks)
    for number in reversed(range(len(blocks))):  # a node opens only blocks that come later
        ordinals[number] = frozenset(
            i
            for i, node in enumerate(blocks[number].nodes)
            if node.undo is not None
            or node.expands
            or is_function(node)
            or ((inner := node.action.opens()) is not None and ordinals[inner])
        )
    return ordinals


def undo_block(block: Block, nodes: frozenset[int]) -> UndoBlock:
    """Build the undo block for the undoable ordinals `nodes`."""
    required = {block.nodes[i].name for i in nodes}
    after = _undo_dependencies(block, required)
    origins = tuple(i for i in reversed(range(len(block.nodes))) if block.nodes[i].name in after)
    undo_nodes = tuple(_undo_node(block.nodes[i], after[block.nodes[i].name]) for i in origins)
    return UndoBlock(Block("group", block.name + SUFFIX, undo_nodes, directory=block.directory), origins)


def _undo_dependencies(block: Block, required: set[str]) -> dict[str, set[str]]:
    """Map each node of the undo block to the nodes that must be undone before it.

    A node without an undo is bypassed: its sources wait for its nearest successors instead. That takes an edge for
    each pair, so a node with too many pairs stays in the block; see `MAX_PAIRS`.
    """
    followers: dict[str, set[str]] = {node.name: {catch.to for catch in node.catch} for node in block.nodes}
    sources: dict[str, set[str]] = {node.name: {*node.needs, *node.after} for node in block.nodes}
    for node in block.nodes:
        for name in sources[node.name]:
            followers[name].add(node.name)
        for catch in node.catch:
            sources[catch.to].add(node.name)
    below: dict[str, set[str]] = {}  # nearest successors that are in the undo block
    dependencies: dict[str, set[str]] = {}
    remaining = {name: len(names) for name, names in followers.items()}
    ready = [name for name, count in remaining.items() if not count]
    # `ready` grows during the loop, which visits each node after all of its followers.
    for name in ready:
        nearest = {successor for follower in followers[name] for successor in below[follower]}
        if name in required or len(nearest) * len(sources[name]) > MAX_PAIRS:
            dependencies[name] = nearest
            nearest = {name}
        below[name] = nearest
        for source in sources[name]:
            remaining[source] -= 1
            if not remaining[source]:
                ready.append(source)
    return dependencies


def _undo_node(node: Node, after: set[str]) -> Node:
    """Build an undo node. It parks instead of failing, because the effect is still in place."""
    undo = node.undo or Node(node.name, node.action)
    return evolve(
        undo,
        name=node.name + SUFFIX,
        needs=tuple(sorted(name + SUFFIX for name in after)),
        join="all_done",
        for_each=node.for_each,
        repeat=node.repeat,
        on_failure="continue",
        retry=evolve(undo.retry or Retry(attempts=1), then="pause"),
    )
