"""The parts of each step's result that the expressions of a plan read.

Graft sometimes cannot store a result as it is, because it contains a secret or bytes that are not text. That is
harmless in a command's chatter, but an expression would compute with the altered value. So a worker is told what is
read, and fails the step only if that would change.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from typing import Any

import msgspec

from graft.errors import ExpressionError
from graft.expressions.trees import Tree, children, free_vars, walk
from graft.plan import Node, Plan
from graft.plan.actions import GroupAction, evaluated_fields
from graft.plan.python_types import ValuePath
from graft.plan.tags import TAG


def find_result_reads(plan: Plan) -> dict[int, tuple[ValuePath, ...]]:
    """Return the paths that are read in the result of each action, by its `id`."""
    nodes = [{node.name: node for node in (*block.nodes, *block.finals)} for block in plan.blocks]
    parents = {
        node.action.block: number
        for number, members in enumerate(nodes)
        for node in members.values()
        if isinstance(node.action, GroupAction) and node.action.block > number
    }
    reads: dict[int, dict[ValuePath, None]] = defaultdict(dict)

    def resolve(name: str, block: int | None) -> Node | None:
        while block is not None and name not in nodes[block]:
            block = parents.get(block)  # a group sees the names around it
        return None if block is None else nodes[block][name]

    def record(node: Node, path: ValuePath, *, is_one_item: bool = False) -> None:
        if node.for_each is not None and not is_one_item:
            path = path[1:]
        reads[id(node.action)][path] = None
        if node.check is not None:  # its result can stand in for that of the step
            reads[id(node.check.action)][path] = None
        if isinstance(node.action, GroupAction):
            for name, member in nodes[node.action.block].items():
                if path[:1] in ((), (name,)):
                    record(member, path[1:])

    def scan(trees: Iterable[Any], block: int, reader: Node | None) -> None:
        for tree in (tree for tree in trees if isinstance(tree, tuple)):
            for variable in sorted(free_vars(tree)):
                if variable.endswith(".out") and (source := resolve(variable.removesuffix(".out"), block)):
                    uses = [keys for keys, _ in variable_uses(tree, variable, False)]
                    if source.for_each is not None and source is not reader:
                        # The length of a map's result is the number of its items, whatever they return.
                        for subtree in walk(tree):
                            if subtree == ("call", "len", (("var", variable),), ()):
                                uses.remove(())
                    for keys in uses:
                        path = tuple(takewhile(lambda key: type(key) in (str, int), keys))
                        record(source, path, is_one_item=source is reader)

    with suppress(ExpressionError):  # a malformed tree fails when it is evaluated
        for number, block in enumerate(plan.blocks):
            scan([block.outputs], number, None)
            for node in nodes[number].values():
                scan(_expressions(node), number, node)
        for hook in plan.hooks:
            scan(_expressions(hook), 0, None)
    return {action: tuple(paths) for action, paths in reads.items()}


def _expressions(node: Node) -> Iterator[Any]:
    """Yield the fields of a node that may hold an expression, including those of its undo and its check."""
    yield from (getattr(node.action, name) for name in evaluated_fields(type(node.action)))
    yield from (node.when, node.priority, *node.artifacts)
    yield from (tree for _, tree in node.computed_limits)
    if node.for_each is not None:
        yield from (node.for_each.items, node.for_each.each_key)
    if node.repeat is not None:
        yield node.repeat.until
    if node.concurrency is not None:
        yield from (node.concurrency.key, node.concurrency.computed_rate)
    if node.cache is not None:
        yield from node.cache.key
    for attached in (node.undo, node.check):
        if attached is not None:
            yield from _expressions(attached)


def is_change_read(original: bytes, altered: bytes, paths: Iterable[ValuePath]) -> bool:
    """Return whether two JSON documents differ in a part that one of `paths` selects."""
    if original == altered:
        return False
    before = msgspec.json.decode(original)
    after = msgspec.json.decode(altered)
    return any(_differs_at(before, after, path) for path in paths)


def _differs_at(original: Any, altered: Any, path: ValuePath) -> bool:
    """Return whether an expression that selects `path` could tell two stored values apart."""
    for key in path:
        if type(original) is type(altered) is dict and type(key) is str and TAG not in original:
            original = original.get(key)
            altered = altered.get(key)
        elif type(original) is type(altered) is list and type(key) is int and -len(original) <= key < len(original):
            original = original[key]
            altered = altered[key]
        else:
            break
    return bool(original != altered)


def variable_uses(
    tree: Tree, name: str, is_forwarded: bool, path: tuple[Any, ...] = ()
) -> Iterator[tuple[tuple[Any, ...], bool]]:
    """Yield the keys that each use of a variable selects, and whether that part only ends up in the result."""
    passed: Tree = ()
    match tree:
        case ("var", variable):
            if variable == name:
                yield path, is_forwarded
            return
        case ("attr", inner, key) | ("index", inner, ("const", key)):
            yield from variable_uses(inner, name, is_forwarded, (key, *path))
            return
        case ("list", *parts) | ("call", "default", [*parts], ()):
            passed, inspected = tuple(parts), []
        case ("dict", *entries):
            passed, inspected = tuple(value for _, value in entries), [key for key, _ in entries]
        case ("if", condition, *branches):
            passed, inspected = tuple(branches), [condition]
        case _:
            inspected = list(children(tree))
    for subtree in passed:
        yield from variable_uses(subtree, name, is_forwarded and not path)
    for subtree in inspected:
        yield from variable_uses(subtree, name, False)
