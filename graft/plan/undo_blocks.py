"""What takes back what a scope did: a block that no author wrote, derived from the block of the scope.

It has a node `charge.undo` for each node `charge` that leaves something to undo, and its edges are turned around: a
node's undo waits for those of all that depend on it. So undoing a scope is running one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
from attrs import evolve

from graft.plan.records import Block, Node, Retry

SUFFIX: Final = ".undo"
MAX_PAIRS: Final = 64
"""A node without an undo is left out, and what comes before it is tied to what comes after it. With more pairs than
these it stays, and is skipped: many nodes before it and many after it would have as many edges as pairs."""


class UndoBlock(msgspec.Struct, frozen=True):
    """`origins`: for each node of `block` the ordinal of the one that it undoes, the last one first."""

    block: Block
    origins: tuple[int, ...]


def undone_path(path: str) -> str | None:
    """The path of the step that a step undoes: `ship/label` for `ship.undo/label.undo`; None for any other step."""
    return path.replace(SUFFIX, "") if SUFFIX in path.rpartition("/")[2] else None


def undo_paths(path: str) -> Iterator[str]:
    """The paths that the undo of a step can have: of `ship/label` it is `ship/label.undo`, or `ship.undo/label.undo` if
    that was undone which is around `ship`."""
    parts = path.split("/")
    for at in reversed(range(len(parts))):
        name, bracket, item = parts[at].partition("[")
        parts[at] = name + SUFFIX + bracket + item
        yield "/".join(parts)


def undoable(blocks: Sequence[Block]) -> list[frozenset[int]]:
    """For each block the ordinals of the nodes that have an undo, or something inside that has one or may get one."""
    found: list[frozenset[int]] = [frozenset()] * len(blocks)
    for number in reversed(range(len(blocks))):  # a node opens only blocks that come later
        found[number] = frozenset(
            i
            for i, node in enumerate(blocks[number].nodes)
            if node.undo is not None or node.expands or ((inner := node.action.opens()) is not None and found[inner])
        )
    return found


def undo_block(block: Block, nodes: frozenset[int]) -> UndoBlock:
    """The block that undoes `block`, of whose nodes `nodes` have something to undo."""
    wanted = {block.nodes[i].name for i in nodes}
    after = _waits(block, wanted)
    origins = tuple(i for i in reversed(range(len(block.nodes))) if block.nodes[i].name in after)
    made = tuple(_undo_node(block.nodes[i], after[block.nodes[i].name]) for i in origins)
    return UndoBlock(Block("group", block.name + SUFFIX, made, directory=block.directory), origins)


def _waits(block: Block, wanted: set[str]) -> dict[str, set[str]]:
    """For each node that the undo block has: the nodes whose undo comes before its own."""
    followers: dict[str, set[str]] = {node.name: {catch.to for catch in node.catch} for node in block.nodes}
    sources: dict[str, set[str]] = {node.name: {*node.needs, *node.after} for node in block.nodes}
    for node in block.nodes:
        for name in sources[node.name]:
            followers[name].add(node.name)
        for catch in node.catch:
            sources[catch.to].add(node.name)
    below: dict[str, set[str]] = {}  # the nearest nodes after it that the undo block has
    kept: dict[str, set[str]] = {}
    left = {name: len(each) for name, each in followers.items()}
    free = [name for name, count in left.items() if not count]
    for name in free:
        nearest = {each for follower in followers[name] for each in below[follower]}
        if name in wanted or len(nearest) * len(sources[name]) > MAX_PAIRS:
            kept[name], nearest = nearest, {name}
        below[name] = nearest
        for source in sources[name]:
            left[source] -= 1
            if not left[source]:
                free.append(source)
    return kept


def _undo_node(node: Node, after: set[str]) -> Node:
    """An undo that gives up waits for a person: what it should have taken back is still there."""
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
