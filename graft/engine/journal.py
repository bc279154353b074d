"""The journal of an async flow's scope, and the graph that grows from it.

The rest of the engine finds a step's node, queue line and edges by indexing its scope's `BlockGraph`. A journal
provides such a graph, whose columns continue past the block's own nodes with one ordinal for each call. So scheduling,
retries, checks and compensation treat a call like any other step.

A journal is derived from rows of the `values` table, as many as `Scope.history` counts. Ordinals are never reused for
another call, because events refer to them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Any, Final, NamedTuple, TypeVar, overload

import msgspec
from attrs import evolve
from msgspec.structs import replace

from graft.engine.graph import NEED, REMOVED_ACTION, BlockGraph, PlanGraph, added_graph, plan_graph
from graft.engine.records import CALL, ENTRY, History, template_key, value_key
from graft.plan import Block, Node, Plan
from graft.plan.actions import SleepAction
from graft.plan.calls import ARGUMENTS, EVENTS, Call, EntryKind

T = TypeVar("T")

TIMER: Final = plan_graph(
    Plan("timer", (Block("flow", "timer", (Node("sleep", SleepAction(("var", ARGUMENTS))),)),)), ""
)
"""The template of every timer. The duration is in the call, so it is not evaluated."""

FORGOTTEN: Final = Node("call", REMOVED_ACTION)
"""The placeholder node of a call that precedes a restart."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """See `graft.plan.calls.PageEntry`."""

    kind: EntryKind
    ordinal: int = 0
    number: int = 0
    salt: int = 0


class NamedCall(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A call with what the engine has decided about it.

    Attributes:
        name: The last part of its step's path, such as `fetch-2`.
        is_kept: A retry has removed the call but kept its step (`graft.engine.operations.rewind`).
        key_suffix: Appended to the idempotency keys of its step (`graft.engine.operations.key_choice`).
    """

    name: str
    call: Call
    is_kept: bool = False
    key_suffix: str = ""


_shared: Final = lru_cache(maxsize=4096)(str)  # interns a text
encode_row: Final = msgspec.msgpack.Encoder().encode
decode_entry: Final = msgspec.msgpack.Decoder(Entry).decode
decode_call: Final = msgspec.msgpack.Decoder(NamedCall).decode


@lru_cache(maxsize=256)
def template_graph(data: bytes) -> PlanGraph:
    """Decode a template. The runs of a flow share the result."""
    return added_graph(data)


class _Column(Sequence[T]):
    """A column of a block's graph, followed by a value for each call."""

    __slots__ = ("_journal", "_static", "_value")

    def __init__(self, static: Sequence[T], journal: Journal, value: Callable[[Journal, int], T]) -> None:
        self._static, self._journal, self._value = static, journal, value

    def __len__(self) -> int:
        return self._journal.end

    @overload
    def __getitem__(self, index: int) -> T: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[T]: ...
    def __getitem__(self, index: Any) -> Any:
        return self._static[index] if index < len(self._static) else self._value(self._journal, index)

    def __iter__(self) -> Iterator[T]:
        return map(self.__getitem__, range(len(self)))


def _node(journal: Journal, ordinal: int) -> Node:
    return journal.template(ordinal).blocks[0].nodes[0] if ordinal in journal.calls else FORGOTTEN


def _line(journal: Journal, ordinal: int) -> Any:
    return journal.template(ordinal).blocks[0].lines[0]


def _no_edges(journal: Journal, ordinal: int) -> tuple[Any, ...]:
    return ()


def _zero(journal: Journal, ordinal: int) -> int:
    return 0


def _undo_block(journal: Journal, ordinal: int) -> BlockGraph:
    template = journal.template(ordinal)
    assert template.blocks[0].undo is not None, f"call {ordinal} has nothing to undo"
    return template.blocks[template.blocks[0].undo]


class _Derived(NamedTuple):
    """A graph, with what it was derived from."""

    static: BlockGraph
    version: object
    graph: BlockGraph


class Journal:
    """The calls of one history and its entries, in log order.

    Attributes:
        calls: By ordinal. They include those that a retry removed from `entries`, since it may need them again.
        events: The number of entries that are events, which is the latest position.
    """

    __slots__ = (
        "_body",
        "_undo",
        "calls",
        "checks",
        "end",
        "entries",
        "events",
        "latest",
        "ordinals",
        "templates",
        "undoable",
    )

    def __init__(self, first: int) -> None:
        self.calls: dict[int, NamedCall] = {}
        self.entries: list[Entry] = []
        self.templates: dict[int, PlanGraph] = {}
        self.ordinals: dict[str, int] = {}  # by name
        self.latest: dict[str, int] = {}  # by node name
        self.undoable: set[int] = set()
        self.checks: dict[int, int] = {}
        self.end, self.events = first, 0
        self._body: _Derived | None = None
        self._undo: _Derived | None = None

    def copy(self, entries: Sequence[Entry] | None = None, end: int | None = None) -> Journal:
        """Return a journal with other entries, or without the calls from the ordinal `end` on."""
        journal = Journal(self.end if end is None else end)
        journal.templates = dict(self.templates)
        for ordinal, named in self.calls.items():
            if ordinal < journal.end:
                journal.add_call(ordinal, named)
        for entry in self.entries if entries is None else entries:
            journal.append(entry)
        return journal

    def append(self, entry: Entry) -> None:
        self.entries.append(entry)
        self.events += entry.kind in EVENTS

    def add_call(self, ordinal: int, named: NamedCall) -> None:
        """Add a call whose template is in `templates`, or replace a removed one."""
        call = named.call  # its texts are the same in many calls and runs
        call = replace(call, name=_shared(call.name), line=_shared(call.line))
        named = replace(named, name=_shared(named.name), call=call)
        if ordinal not in self.calls:
            self.latest[named.call.name] = ordinal
        self.calls[ordinal], self.ordinals[named.name] = named, ordinal
        self.end = max(self.end, ordinal + 1)
        block = self.template(ordinal).blocks[0]
        (self.undoable.add if block.undoable else self.undoable.discard)(ordinal)
        self.checks.pop(ordinal, None)
        if block.checks:
            self.checks[ordinal] = block.checks[0]

    def unique_name(self, name: str, reserved: Mapping[str, int], restarts: int) -> str:
        """Name the next step of a node: `fetch`, `fetch-2`, and after a restart `fetch@2`, `fetch-2@2`."""
        number, suffix = 1, f"@{restarts + 1}" if restarts else ""
        if name in self.latest:
            number += int(self.calls[self.latest[name]].name.removesuffix(suffix)[len(name) + 1 :] or 1)
        candidate = f"{name}{suffix}" if number == 1 else f"{name}-{number}{suffix}"
        while candidate in self.ordinals or candidate in reserved:
            number += 1
            candidate = f"{name}-{number}{suffix}"
        return candidate

    def template(self, ordinal: int) -> PlanGraph:
        digest = self.calls[ordinal].call.template
        return self.templates[digest] if digest else TIMER

    def is_kept(self, ordinal: int) -> bool:
        return ordinal in self.calls and self.calls[ordinal].is_kept

    def order(self) -> list[int]:
        """Return the ordinals of the calls in `entries`."""
        return [entry.ordinal for entry in self.entries if entry.kind == "call"]

    def removed(self) -> list[int]:
        """Return the ordinals of the calls that a retry removed, and that the function has not made again."""
        return sorted(self.calls.keys() - set(self.order()))

    def graph(self, static: BlockGraph) -> BlockGraph:
        """Extend the graph of the flow's block with the calls. They are in neither `body` nor `ordinals`."""
        derived, has_undo = self._body, bool(self.undoable)
        if derived is None or derived.static is not static or derived.version != has_undo:
            graph = evolve(
                static,
                nodes=_Column(static.nodes, self, _node),
                lines=_Column(static.lines, self, _line),
                successors=_Column(static.successors, self, _no_edges),
                undo=static.undo if has_undo else None,
                undoable=self.undoable,
                raced=self.undoable,  # a cancelled call is undone like the loser of a race
                checks=self.checks,
                journal=self,
                declared=static,
            )
            derived = self._body = _Derived(static, has_undo, graph)
        return derived.graph

    def undo_graph(self, static: BlockGraph) -> BlockGraph:
        """Return a graph that undoes the calls one by one, latest first. An undo has the ordinal of its call."""
        derived = self._undo
        if derived is None or derived.static is not static or derived.version != len(self.entries):
            order = [ordinal for ordinal in (*self.removed(), *self.order()) if ordinal in self.undoable][::-1]
            following = dict(pairwise(order))
            preceding = {later: earlier for earlier, later in following.items()}
            blocks = {ordinal: _undo_block(self, ordinal) for ordinal in order}
            graph = evolve(
                static,
                nodes=_Column((), self, lambda _, i: blocks[i].nodes[0] if i in blocks else FORGOTTEN),
                lines=_Column((), self, lambda _, i: blocks[i].lines[0]),
                body=tuple(order),
                ordinals={},
                successors=_Column((), self, lambda _, i: ((following[i], NEED),) if i in following else ()),
                need_sources=_Column((), self, lambda _, i: (preceding[i],) if i in preceding else ()),
                needs=_Column((), self, lambda _, i: int(i in preceding)),
                afters=_Column((), self, _zero),
                catches=_Column((), self, _zero),
                sources=tuple(order[:1]),
                origins=range(self.end),
                checks={ordinal: block.checks[0] for ordinal, block in blocks.items() if block.checks},
                journal=self,
                declared=static,
            )
            derived = self._undo = _Derived(static, len(self.entries), graph)
        return derived.graph


def read_rows(journal: Journal, read: Callable[[bytes], bytes], run: int, scope: int, history: History) -> Journal:
    """Add the stored rows that a journal lacks, given a function that reads the `values` table."""

    def add_call(ordinal: int) -> None:
        named = decode_call(read(value_key(run, scope, ordinal, CALL)))
        if (digest := named.call.template) and digest not in journal.templates:
            journal.templates[digest] = template_graph(read(template_key(run, digest)))
        journal.add_call(ordinal, named)

    known = journal.end
    for ordinal in range(known, history.end):
        add_call(ordinal)
    for index in range(len(journal.entries), history.length):
        journal.append(entry := decode_entry(read(value_key(run, scope, index, ENTRY))))
        if entry.kind == "call" and entry.ordinal < known:  # made again after a retry
            add_call(entry.ordinal)
    return journal
