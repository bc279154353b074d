"""The journal of an async flow's scope, and the graph that grows from it.

The rest of the engine finds a step's node, queue line and edges by indexing its scope's `BlockGraph`. A journal
provides such a graph, whose columns continue past the block's own nodes with one ordinal for each call. So scheduling,
retries, checks and compensation treat a call like any other step.

A journal is derived from rows of the `values` table, as many as `Scope.history` counts. Ordinals are never reused for
another call, because events refer to them.

`graft.engine.calls` writes those rows, and `read_rows` reads them back. A worker gets the entries from
`graft.engine.driver.activations.JournalReader`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Final, NamedTuple, overload

import msgspec
from attrs import evolve
from msgspec.structs import replace

from graft.engine.graph import NEED, REMOVED_ACTION, BlockGraph, PlanGraph, QueueLine, added_graph, plan_graph
from graft.engine.records import CALL, ENTRY, History, template_key, value_key
from graft.plan import Block, Node, Plan
from graft.plan.actions import SleepAction
from graft.plan.calls import ARGUMENTS, EVENTS, LAST_POSITION, Call, EntryKind

TIMER: Final = plan_graph(
    Plan("timer", (Block("flow", "timer", (Node("sleep", SleepAction(("var", ARGUMENTS))),)),)), ""
)
"""The template of every timer. The duration is in the call, so it is not evaluated."""

FORGOTTEN: Final = Node("call", REMOVED_ACTION)
"""The placeholder node of a call that precedes a restart."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A stored entry of a journal. `graft.plan.calls.PageEntry` adds the data that it refers to."""

    # What happened. See `graft.plan.calls.EVENTS`.
    kind: EntryKind
    # The ordinal of the call that the entry is about. For `start`, it is the version of the history. For `patch`,
    # it is 1 if the answer is True.
    ordinal: int = 0
    # The time of an event in Unix milliseconds, or the position of a cancellation or a patch.
    number: int = 0
    # Nonzero for a message that has new idempotency keys (`graft.engine.operations.key_choice`).
    salt: int = 0
    # For `patch`, the name that `graft.patched` was asked about.
    name: str = ""


class NamedCall(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A call with what the engine has decided about it."""

    # The last part of its step's path, such as `fetch-2`.
    name: str
    # The call as the activation reported it.
    call: Call
    # True if a retry has removed the call but kept its step (`graft.engine.operations.rewind`).
    is_kept: bool = False
    # This is appended to the idempotency keys of its step (`graft.engine.operations.key_choice`).
    key_suffix: str = ""


# This returns one shared object for equal strings, like `sys.intern` but with a bounded table.
_intern: Final = lru_cache(maxsize=4096)(str)

encode_row: Final = msgspec.msgpack.Encoder().encode
decode_entry: Final = msgspec.msgpack.Decoder(Entry).decode
decode_call: Final = msgspec.msgpack.Decoder(NamedCall).decode


@lru_cache(maxsize=256)
def template_graph(data: bytes) -> PlanGraph:
    """Decode a template. The runs of a flow share the result."""
    return added_graph(data)


class _Column[T](Sequence[T]):
    """A column of a block's graph, followed by a value for each call.

    The values of calls are computed on demand, so the column grows with its journal.
    """

    __slots__ = ("_journal", "_static", "_value_of")

    def __init__(self, static: Sequence[T], journal: Journal, value_of: Callable[[int], T]) -> None:
        # The values of the block's own nodes.
        self._static = static
        # The journal whose calls follow them.
        self._journal = journal
        # This returns the value of a call, given its ordinal.
        self._value_of = value_of

    def __len__(self) -> int:
        return self._journal.end

    @overload
    def __getitem__(self, index: int) -> T: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[T]: ...
    def __getitem__(self, index: int | slice) -> T | Sequence[T]:
        if isinstance(index, slice):
            raise TypeError("a column of a journal cannot be sliced")
        if index < len(self._static):
            return self._static[index]
        return self._value_of(index)

    def __iter__(self) -> Iterator[T]:
        for index in range(len(self)):
            yield self[index]


def _no_edges(ordinal: int) -> tuple[tuple[int, int], ...]:
    return ()


def _zero(ordinal: int) -> int:
    return 0


class _UndoChain:
    """The undos of a journal's calls, each of which needs the one before it. The methods are columns of a graph."""

    def __init__(self, blocks: dict[int, BlockGraph]) -> None:
        # The undo block of each call by ordinal, in the order in which the undos run.
        self._blocks = blocks
        # The ordinal of the undo that runs directly after each.
        self._following = dict(pairwise(blocks))
        # The ordinal of the undo that runs directly before each.
        self._preceding = {later: earlier for earlier, later in pairwise(blocks)}

    def node(self, ordinal: int) -> Node:
        if ordinal not in self._blocks:
            return FORGOTTEN
        return self._blocks[ordinal].nodes[0]

    def line(self, ordinal: int) -> QueueLine:
        return self._blocks[ordinal].lines[0]

    def successors(self, ordinal: int) -> tuple[tuple[int, int], ...]:
        if ordinal not in self._following:
            return ()
        return ((self._following[ordinal], NEED),)

    def need_sources(self, ordinal: int) -> tuple[int, ...]:
        if ordinal not in self._preceding:
            return ()
        return (self._preceding[ordinal],)

    def needs(self, ordinal: int) -> int:
        return len(self.need_sources(ordinal))


class _CachedGraph(NamedTuple):
    """A graph, with what it was derived from. It is valid for as long as those stay the same."""

    # The graph of the block that it extends.
    static: BlockGraph
    # A number that changes with whatever else the graph depends on.
    version: int
    # The derived graph.
    graph: BlockGraph


class Journal:
    """The calls of one history and its entries, in log order.

    Invariant: every `call` entry has its call in `calls`, and every call but a timer has its template in `templates`.
    """

    __slots__ = (
        "_body",
        "_undo",
        "acted_at",
        "calls",
        "checks",
        "end",
        "entries",
        "events",
        "latest",
        "ordinals",
        "patches",
        "stopped_at",
        "templates",
        "undoable",
    )

    def __init__(self, first: int) -> None:
        # The calls by ordinal. They include those that a retry removed from `entries`, since it may need them again.
        self.calls: dict[int, NamedCall] = {}
        # The events, and what the function did in response. Only `append` adds to them.
        self.entries: list[Entry] = []
        # The decoded templates, by digest.
        self.templates: dict[int, PlanGraph] = {}
        # The ordinal of each call, by the name of its step.
        self.ordinals: dict[str, int] = {}
        # The ordinal of the latest call of each node, by the node's name.
        self.latest: dict[str, int] = {}
        # The ordinals of the calls that have something to undo.
        self.undoable: set[int] = set()
        # For each call that has a check, by ordinal, the index of the check's block in its template.
        self.checks: dict[int, int] = {}
        # The ordinal that the next new call gets.
        self.end = first
        # The number of entries that are events, which is the latest position.
        self.events = 0
        # The position of the first `stop` event, or 0.
        self.stopped_at = 0
        # The last position that has caused a call or a cancellation among the entries.
        self.acted_at = 0
        # The answers of `graft.patched` among the entries, by name.
        self.patches: dict[str, bool] = {}
        # The latest results of `graph` and `undo_graph`.
        self._body: _CachedGraph | None = None
        self._undo: _CachedGraph | None = None

    def copy(self, entries: Sequence[Entry] | None = None, end: int | None = None) -> Journal:
        """Return a journal with other entries, or without the calls from the ordinal `end` on."""
        if entries is None:
            entries = self.entries
        if end is None:
            end = self.end
        journal = Journal(end)
        journal.templates = dict(self.templates)
        for ordinal, named in self.calls.items():
            if ordinal < end:
                journal.add_call(ordinal, named)
        for entry in entries:
            journal.append(entry)
        return journal

    def append(self, entry: Entry) -> None:
        """Add an entry in memory. `graft.engine.calls.append` stores it too."""
        self.entries.append(entry)
        if entry.kind in EVENTS:
            self.events += 1
            if entry.kind == "stop" and not self.stopped_at:
                self.stopped_at = self.events
        elif entry.kind == "call":
            self.acted_at = max(self.acted_at, self.calls[entry.ordinal].call.cause)
        elif entry.kind == "cancel":
            self.acted_at = max(self.acted_at, entry.number)
        elif entry.kind == "patch":
            self.patches[entry.name] = bool(entry.ordinal)

    def handled(self, history: History) -> int:
        """Return the last position at which the function must take the old branch of a patch that has no record.

        That is past `History.seen` if an activation had room for only some of an event's calls. While a retry keeps the
        step of a removed call, it is every position, because a new branch could repeat what that step has done.
        """
        if history.has_removed and any(named.is_kept for named in self.calls.values()):
            return LAST_POSITION
        return max(history.seen, self.acted_at)

    def add_call(self, ordinal: int, named: NamedCall) -> None:
        """Add a call whose template is in `templates`, or replace a removed one."""
        # These strings are the same in many calls and runs, so sharing them saves memory.
        call = replace(named.call, name=_intern(named.call.name), line=_intern(named.call.line))
        named = replace(named, name=_intern(named.name), call=call)

        if ordinal not in self.calls:
            self.latest[call.name] = ordinal
        self.calls[ordinal] = named
        self.ordinals[named.name] = ordinal
        self.end = max(self.end, ordinal + 1)

        # A call that replaces a removed one may have another template, so what that one had is dropped.
        block = self.template(ordinal).blocks[0]
        if block.undoable:
            self.undoable.add(ordinal)
        else:
            self.undoable.discard(ordinal)
        self.checks.pop(ordinal, None)
        if block.checks:
            self.checks[ordinal] = block.checks[0]

    def unique_name(self, name: str, reserved: Mapping[str, int], restarts: int) -> str:
        """Name the next step of a node: `fetch`, `fetch-2`, and after a restart `fetch@2`, `fetch-2@2`."""
        suffix = ""
        if restarts:
            suffix = f"@{restarts + 1}"

        number = 1
        if name in self.latest:
            # Continue from the number of the node's latest step. The name of its first step has none.
            latest_name = self.calls[self.latest[name]].name.removesuffix(suffix)
            digits = latest_name[len(name) + 1 :]
            number = int(digits or 1) + 1

        while True:
            candidate = f"{name}-{number}{suffix}"
            if number == 1:
                candidate = f"{name}{suffix}"
            if candidate not in self.ordinals and candidate not in reserved:
                return candidate
            number += 1

    def template(self, ordinal: int) -> PlanGraph:
        """Return the template of a call."""
        digest = self.calls[ordinal].call.template
        if not digest:
            return TIMER
        return self.templates[digest]

    def is_kept(self, ordinal: int) -> bool:
        """Return whether a retry has removed a call but kept its step."""
        return ordinal in self.calls and self.calls[ordinal].is_kept

    def order(self) -> list[int]:
        """Return the ordinals of the calls in `entries`."""
        return [entry.ordinal for entry in self.entries if entry.kind == "call"]

    def cancelled(self) -> set[int]:
        """Return the ordinals of the calls that the function has cancelled."""
        return {entry.ordinal for entry in self.entries if entry.kind == "cancel"}

    def finish_positions(self) -> dict[int, int]:
        """Return the position at which each call has ended, by ordinal and in the order of the journal."""
        events = (entry for entry in self.entries if entry.kind in EVENTS)
        return {event.ordinal: position for position, event in enumerate(events, 1) if event.kind == "finish"}

    def removed(self) -> list[int]:
        """Return the ordinals of the calls that a retry removed, and that the function has not made again."""
        return sorted(self.calls.keys() - set(self.order()))

    def graph(self, static: BlockGraph) -> BlockGraph:
        """Extend the graph of the flow's block with the calls. They are in neither `body` nor `ordinals`."""
        # The graph shares its columns, sets and tables with the journal. Only `undo` does not follow new calls.
        has_undo = bool(self.undoable)
        if self._body is not None and self._body.static is static and self._body.version == has_undo:
            return self._body.graph

        graph = evolve(
            static,
            nodes=_Column(static.nodes, self, self.node),
            lines=_Column(static.lines, self, self._line),
            successors=_Column(static.successors, self, _no_edges),
            undo=static.undo if has_undo else None,
            undoable=self.undoable,
            # A cancelled call is undone like the loser of a race.
            raced=self.undoable,
            checks=self.checks,
            journal=self,
            declared=static,
        )
        self._body = _CachedGraph(static, has_undo, graph)
        return graph

    def undo_graph(self, static: BlockGraph) -> BlockGraph:
        """Return a graph that undoes the calls one by one, latest first. An undo has the ordinal of its call."""
        if self._undo is not None and self._undo.static is static and self._undo.version == len(self.entries):
            return self._undo.graph

        blocks: dict[int, BlockGraph] = {}
        for ordinal in reversed(self.removed() + self.order()):
            if ordinal in self.undoable:
                template = self.template(ordinal)
                undo = template.blocks[0].undo
                assert undo is not None, f"call {ordinal} has nothing to undo"
                blocks[ordinal] = template.blocks[undo]
        order = tuple(blocks)
        chain = _UndoChain(blocks)
        graph = evolve(
            static,
            nodes=_Column((), self, chain.node),
            lines=_Column((), self, chain.line),
            body=order,
            ordinals={},
            successors=_Column((), self, chain.successors),
            need_sources=_Column((), self, chain.need_sources),
            needs=_Column((), self, chain.needs),
            afters=_Column((), self, _zero),
            catches=_Column((), self, _zero),
            sources=order[:1],
            origins=range(self.end),
            checks={ordinal: block.checks[0] for ordinal, block in blocks.items() if block.checks},
            journal=self,
            declared=static,
        )
        self._undo = _CachedGraph(static, len(self.entries), graph)
        return graph

    def node(self, ordinal: int) -> Node:
        """Return the node of a call."""
        if ordinal not in self.calls:
            return FORGOTTEN
        return self.template(ordinal).blocks[0].nodes[0]

    def _line(self, ordinal: int) -> QueueLine:
        return self.template(ordinal).blocks[0].lines[0]


def read_rows(journal: Journal, read: Callable[[bytes], bytes], run: int, scope: int, history: History) -> Journal:
    """Add the stored rows that a journal lacks, given a function that reads the `values` table."""

    def read_call(ordinal: int) -> None:
        named = decode_call(read(value_key(run, scope, ordinal, CALL)))
        digest = named.call.template
        if digest and digest not in journal.templates:
            journal.templates[digest] = template_graph(read(template_key(run, digest)))
        journal.add_call(ordinal, named)

    first_unread = journal.end
    for ordinal in range(first_unread, history.end):
        read_call(ordinal)
    for index in range(len(journal.entries), history.length):
        entry = decode_entry(read(value_key(run, scope, index, ENTRY)))
        if entry.kind == "call" and entry.ordinal < first_unread:
            # The function has made a removed call again, which rewrote its row.
            read_call(entry.ordinal)
        journal.append(entry)
    return journal
