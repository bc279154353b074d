"""Conversion between numeric step keys and paths such as `pick[3]/pack`.

Item keys are user data. Separators and control characters in them are percent-encoded, so every path is printable and
unambiguous.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol
from urllib.parse import quote, unquote

from attrs import evolve

from graft.engine.errors import parse_step_reference
from graft.engine.graph import BlockGraph
from graft.engine.records import NONE, UNDO, Scope, Step
from graft.ids import StepKey
from graft.plan import ErrorRecord, Node
from graft.plan.undo_blocks import SUFFIX
from graft.utilities.caches import LruCache

CACHED_SCOPES = 4096
MAX_DIGITS = 9  # item ordinals have 32 bits

_REMOVED = "%removed-"  # precedes the position of an item that a retry removed; never a valid escape
_STRUCTURE = re.compile(r"[%/\[\]]")
_PART = re.compile(r"([^\[\]/]+)((?:\[[^\[\]]*\])*)")


class NamedItems(Protocol):
    @property
    def names(self) -> Sequence[str] | None: ...

    @property
    def former(self) -> Mapping[int, Sequence[str]]: ...

    def label(self, index: int, /) -> str: ...


class PathSource(Protocol):
    """The subset of `Values` needed to build paths."""

    def scope(self, run: int, no: int, /) -> Scope: ...

    def step(self, run: int, scope: int, ordinal: int, /) -> Step | None: ...

    def graph(self, scope: Scope, /) -> BlockGraph: ...

    def items(self, run: int, scope: int, /) -> NamedItems: ...

    def call_name(self, run: int, scope: int, ordinal: int, /) -> str: ...


class Paths:
    """A converter between step keys and paths, for any run that `values` can read."""

    def __init__(self, values: PathSource) -> None:
        self._values = values
        self._prefixes = LruCache[tuple[int, int], tuple[str, Scope]](CACHED_SCOPES)

    def path(self, run: int, scope: int, ordinal: int) -> str:
        """Return the path of a step, or of its scope if `ordinal` is NONE. The root scope's path is ""."""
        prefix, record = self._prefix(run, scope)
        if ordinal == NONE:
            return prefix.rstrip("/")
        if ordinal == UNDO:
            return prefix + SUFFIX if record.node == NONE else f"{prefix}/{SUFFIX}"
        if record.kind == "map":
            return _item_path(prefix, self._item_names(record), ordinal)
        if record.kind == "loop":
            return f"{prefix}[{ordinal}]"
        graph = self._values.graph(record)
        if graph.journal is not None and (record.of != NONE or ordinal >= len(graph.static.nodes)):
            named = graph.journal.calls.get(ordinal)
            name = (
                named.name if named else self._values.call_name(run, scope if record.of == NONE else record.of, ordinal)
            )
            return prefix + name + (SUFFIX if record.of != NONE else "")
        nodes = graph.nodes
        if ordinal >= len(nodes):  # an upgrade added nodes since the scope was cached
            record = self._values.scope(run, scope)
            self._prefixes.put((run, scope), (prefix, record))
            nodes = self._values.graph(record).nodes
        return prefix + nodes[ordinal].name

    def labelled_path(self, run: int, scope: int, ordinal: int) -> str:
        """Return a path in which labels replace the positions of map items (`MapItems.labels`)."""
        return self.labelled_paths(run, scope, ordinal)[0]

    def labelled_paths(self, run: int, scope: int, ordinal: int) -> list[str]:
        """Return `labelled_path`, followed by its variants with the former labels of the same positions."""
        paths = [self.path(run, scope, ordinal)]
        while scope != NONE:
            record = self._values.scope(run, scope)
            mapped = record if record.of == NONE else self._values.scope(run, record.of)
            if mapped.kind == "map" and ordinal not in (NONE, UNDO):
                items = self._values.items(run, mapped.no)
                if items.names is None:
                    item = self.path(run, scope, ordinal)
                    name = item.rpartition("[")[0]
                    labels = (items.label(ordinal), *items.former.get(ordinal, ()))
                    paths = [f"{name}[{label}]{path[len(item) :]}" for label in labels for path in paths]
            scope = record.parent_scope
            ordinal = record.parent_ordinal
        return paths

    def item_paths(self, run: int, scope: int, ordinals: Iterable[int]) -> list[str]:
        """Return the paths of several items of one map."""
        prefix, record = self._prefix(run, scope)
        names = self._item_names(record)
        return [_item_path(prefix, names, ordinal) for ordinal in ordinals]

    def resolve_error(self, run: int, error: ErrorRecord) -> ErrorRecord:
        """Replace the numeric step references in an error with paths."""
        location = parse_step_reference(error.node)
        node = error.node if location is None else self.path(run, *location)
        return evolve(error, node=node, cause=tuple([self.resolve_error(run, cause) for cause in error.cause]))

    def _item_names(self, scope: Scope) -> Sequence[str] | None:
        """Return the names of a map's items, or None if they are numbered."""
        mapped = scope if scope.of == NONE else self._values.scope(scope.run, scope.of)
        return None if mapped.kind == "loop" else self._values.items(scope.run, mapped.no).names

    def _prefix(self, run: int, scope: int) -> tuple[str, Scope]:
        """Return a scope's path prefix (`""`, `"ship/"`, or `"pick"` for a map or loop) and its record.

        The record is cached, so use only its immutable fields.
        """
        key = (run, scope)
        cached = self._prefixes.get(key)
        # A retry may rename its item.
        if cached is None or ("[" in cached[0] and self._values.scope(run, scope).retained_bound):
            record = self._values.scope(run, scope)
            if record.parent_scope == NONE:
                prefix = ""
            elif record.parent_ordinal == UNDO:  # the undo of `ship/label` is `ship/label.undo`, that of an item in
                prefix = self._prefix(run, record.parent_scope)[0]  # `pick` is in `pick.undo`
                prefix += SUFFIX if record.kind == "map" else ""
            else:
                prefix = self.path(run, record.parent_scope, record.parent_ordinal)
                prefix += "/" if record.node == NONE else ""
            cached = self._prefixes.put(key, (prefix, record))
        return cached

    def node_at(self, run: int, scope: int, ordinal: int) -> Node:
        """Return the node of a step."""
        return self.node(self._values.scope(run, scope), ordinal)

    def subject(self, run: int, scope: int, ordinal: int) -> StepKey:
        """Return the step that a step undoes or checks, or else the step itself."""
        record = self._values.scope(run, scope)
        graph = self._values.graph(record)
        if record.of != NONE:
            return run, record.of, graph.origin(record.kind, ordinal)
        if graph.role == "check":
            return run, record.parent_scope, record.parent_ordinal
        return run, scope, ordinal

    def node(self, scope: Scope, ordinal: int) -> Node:
        nodes = self._values.graph(scope).nodes
        return nodes[ordinal if scope.node == NONE else scope.node]

    def find(self, run: int, path: str) -> StepKey | None:
        """Return the key of the existing step at `path`, or None."""
        key = self.resolve(run, path)
        return key if key is not None and self._values.step(*key) is not None else None

    def resolve(self, run: int, path: str) -> StepKey | None:
        """Resolve a path like `find`, but also for a step that has not started in a scope that has."""
        scope: int | None = 0
        key: StepKey | None = None
        for part in path.split("/"):
            match = _PART.fullmatch(part)
            if match is None or scope is None:
                return None
            key = self._resolve_name(run, scope, match[1], is_indexed=bool(match[2]))
            if key is None:
                return None
            for index in re.findall(r"\[([^\[\]]*)\]", match[2]):
                key = self._item(key, index)
                if key is None:
                    return None
            step = self._values.step(*key)
            scope = None if step is None or step.child == NONE else step.child
        return key

    def _resolve_name(self, run: int, scope: int, name: str, *, is_indexed: bool) -> StepKey | None:
        """Resolve a name in a scope, or in the scope that undoes it."""
        record = self._values.scope(run, scope)
        if record.node != NONE:
            return None  # items have indexes, not names
        graph = self._values.graph(record)
        ordinals = graph.ordinals
        if name in ordinals:
            return (run, scope, ordinals[name])
        called = name if record.of == NONE else name.removesuffix(SUFFIX)
        if graph.journal is not None and called in graph.journal.ordinals:
            return (run, scope, graph.journal.ordinals[called])
        node = ordinals.get(name.removesuffix(SUFFIX))
        if is_indexed and node is not None:  # a failed map undoes its own items
            mapped = self._values.step(run, scope, node)
            if mapped is not None and mapped.child != NONE and self._values.step(run, mapped.child, UNDO) is not None:
                return (run, mapped.child, UNDO)
        undoing = self._values.step(run, scope, UNDO)
        return None if undoing is None else self._resolve_name(run, undoing.child, name, is_indexed=is_indexed)

    def _item(self, key: StepKey, index: str) -> StepKey | None:
        step = self._values.step(*key)
        if step is None or step.child == NONE:
            return None
        child = self._values.scope(key[0], step.child)
        if child.node == NONE:
            return None
        mapped = child if child.of == NONE else self._values.scope(key[0], child.of)
        names = self._values.items(key[0], mapped.no).names if mapped.kind == "map" else None
        if index.startswith(_REMOVED):
            index = index.removeprefix(_REMOVED)
        elif names is not None:
            name = unquote(index)
            return (key[0], step.child, names.index(name)) if name in names else None
        is_number = index.isascii() and index.isdigit() and len(index) <= MAX_DIGITS
        return (key[0], step.child, int(index)) if is_number else None


def split_item(path: str) -> tuple[str, str | None]:
    """Split a top-level path into its node name and its item key, if any."""
    name, bracket, rest = path.partition("[")
    return name, unquote(rest.removesuffix("]")) if bracket else None


def _item_path(prefix: str, names: Sequence[str] | None, ordinal: int) -> str:
    if names is None:
        return f"{prefix}[{ordinal}]"
    return f"{prefix}[{_escape(names[ordinal]) if ordinal < len(names) else f'{_REMOVED}{ordinal}'}]"


def _escape(index: str) -> str:
    if index.isprintable() and not _STRUCTURE.search(index):
        return index
    return "".join(quote(char, safe="") if _STRUCTURE.match(char) or not char.isprintable() else char for char in index)
