"""The keys of the cached steps that a step needs without reading their results.

Such a step passes its work on by other means, usually a file, so its key stands in for a result. A step also needs
what its groups need, and what the uncached steps among its needs do.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from graft.engine import Engine
from graft.engine.commands import CACHE_DEPENDENCIES_SINCE, rules_for
from graft.engine.records import NONE, Scope, Step
from graft.engine_driver.state.bounded_cache import LruCache
from graft.engine_driver.state.values import Values
from graft.expressions import free_vars
from graft.ids import KeyParts, StepKey
from graft.plan import Node
from graft.plan.caching import DEFAULT_PARTS
from graft.worker.cache.values import digest_of
from graft.worker.inputs import names_read

NEEDS: Final = "needs:"
"""The prefix of these entries among the dependencies of a cached result."""

MAX_POSITIONS: Final = 1024
_RULES: Final = rules_for(CACHE_DEPENDENCIES_SINCE)


class NeededKeys:
    """A reader of the keys that steps need. The items of a map share the work."""

    def __init__(self, engine: Engine, values: Values) -> None:
        self._engine, self._values = engine, values
        self._digests = LruCache[tuple[object, ...], bytes](MAX_POSITIONS)

    def of(self, key: StepKey, node: Node) -> KeyParts:
        """Return an entry for each unread need that involves a cached step, if the node's key has the default parts."""
        if (
            node.cache is None
            or self._engine.state.meta.rules < _RULES
            or not set(DEFAULT_PARTS) <= set(node.cache.key)
        ):
            return ()
        read: set[str] = set()
        parts = []
        for scope, ordinal in self._positions(key):
            graph = self._values.graph(scope)
            outer = graph.nodes[ordinal]
            read |= _results_read(outer)
            needs = (name for name in (*outer.needs, *outer.after) if name not in read)
            parts += [(NEEDS + name, self._digest(scope, graph.ordinals[name])) for name in needs]
        return tuple(part for part in parts if part[1])

    def has_dependents(self, key: StepKey) -> bool:
        """Return whether a later step needs this one, or one of its groups, without reading the result."""
        for scope, ordinal in self._positions(key):
            graph = self._values.graph(scope)
            successors = (graph.nodes[successor] for successor, _ in graph.successors[ordinal])
            if any(graph.nodes[ordinal].name not in _results_read(node) for node in successors):
                return True
        return False

    def _positions(self, key: StepKey) -> Iterator[tuple[Scope, int]]:
        """Yield the position of a step's node, then those of the nodes around it."""
        run, number, ordinal = key
        while number != NONE:
            scope = self._values.scope(run, number)
            if scope.node == NONE:  # not a map or a loop
                yield scope, ordinal
            number, ordinal = scope.parent_scope, scope.parent_ordinal

    def _digest(self, scope: Scope, ordinal: int) -> bytes:
        run = self._values.run(scope.run)
        position = (run.id, run.started_wall, run.generation, scope.no, ordinal)
        if (digest := self._digests.get(position)) is not None:
            return digest
        graph, keys = self._values.graph(scope), list[object]()
        ordinals, seen, is_final = [ordinal], {ordinal}, True
        for current in ordinals:
            node, step = graph.nodes[current], self._values.step(scope.run, scope.no, current)
            keys += self._keys(node, step)
            is_final &= step is not None and bool(step.ended_wall)  # the loser of a race may still be running
            earlier = () if node.cache else (graph.ordinals[name] for name in (*node.needs, *node.after))
            ordinals += (new := [other for other in earlier if other not in seen])
            seen.update(new)
        digest = digest_of(keys) if keys else b""
        return self._digests.put(position, digest) if is_final else digest

    def _keys(self, node: Node, step: Step | None) -> Iterator[object]:
        """Yield the key of a cached step, or those of the cached steps inside it."""
        if step is not None and step.child != NONE and (node.cache or node.expands or node.action.opens() is not None):
            scope = self._values.scope(step.run, step.child)
            graph = self._values.graph(scope)
            for ordinal in (*graph.body, *graph.finals) if scope.node == NONE else range(scope.created):
                inner = graph.nodes[ordinal] if scope.node == NONE else node
                yield from self._keys(inner, self._values.step(step.run, scope.no, ordinal))
        elif node.cache is not None and (step is None or step.status != "succeeded"):
            yield None
        elif node.cache is not None and step is not None:  # without a key, what it did is unique
            yield step.key_digest or (self._values.run(step.run).id, step.token, step.ended_wall)


def _results_read(node: Node) -> set[str]:
    trees = [tree for tree in (node.when, node.for_each.items if node.for_each else None) if tree]
    names = set(names_read(node)).union(*map(free_vars, trees))
    return {name.removesuffix(".out") for name in names if name.endswith(".out")}
