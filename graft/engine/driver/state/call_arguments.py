"""The stored arguments of the calls of async flows.

An agent passes its whole conversation to every call, so storing each in full would take quadratic space. A large
argument is therefore stored as a *delta*: the part of its JSON that differs from the same argument of the previous call
of that task. The row is `[values, deltas]`, each a table by name. A third table follows if a retry has replaced them.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any, Final, NamedTuple

import msgspec

from graft.engine.driver.state.view import StateView
from graft.engine.records import ARGUMENTS, value_key
from graft.plan.spilled import decode_stored
from graft.utilities.caches import LruCache

MIN_DELTA_BYTES: Final = 1024
"""The least that a delta must save."""
MAX_CHAIN: Final = 256
"""The most deltas that depend on each other, which bounds the cost of reading one."""
CACHED_VALUES: Final = 256
"""The number of expanded arguments that stay in memory."""


class _Delta(msgspec.Struct, array_like=True):
    """The JSON of an argument, as a change to the middle of the same argument of an earlier call."""

    # The ordinal of the earlier call.
    base: int
    # The number of characters that both have in common at the start.
    head: int
    # The number of characters that both have in common at the end.
    tail: int
    # The text that replaces everything in between.
    text: str


class _Row(msgspec.Struct, array_like=True):
    """The arguments of one call, as the `values` table stores them."""

    # The JSON of each argument, by name. One that is stored as a delta has `null` here, which keeps the order of names.
    values: dict[str, msgspec.Raw] = {}
    # The arguments that are stored as deltas, by name.
    deltas: dict[str, _Delta] = {}
    # The JSON of the arguments that a retry has given the call instead. The others stay, as the base of later deltas.
    replacement: dict[str, msgspec.Raw] | None = None


class _Expanded(NamedTuple):
    """An argument with its deltas applied."""

    # Its whole JSON.
    text: str
    # The number of deltas that it is built from.
    chain: int


_decode_row: Final = msgspec.json.Decoder(_Row).decode
_decode_table: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class CallArguments:
    """The reader and encoder of the rows that hold arguments. The engine writes them without looking inside."""

    def __init__(self, view: StateView) -> None:
        self._view = view
        # Recently expanded arguments, by run, scope, ordinal and name. The next delta is usually based on one of them.
        self._expanded = LruCache[tuple[int, int, int, str], _Expanded](CACHED_VALUES)

    def clear(self) -> None:
        """Empty the cache."""
        self._expanded.clear()

    def read(self, run: int, scope: int, ordinal: int) -> dict[str, Any]:
        """Return the arguments of a call, as stored values."""
        row = self._row(run, scope, ordinal)
        if row.replacement is not None:
            return {name: decode_stored(bytes(value)) for name, value in row.replacement.items()}
        arguments: dict[str, Any] = {}
        for name, value in row.values.items():
            data = bytes(value)
            if name in row.deltas:
                data = self._expand(run, scope, ordinal, name).text.encode()
            arguments[name] = decode_stored(data)
        return arguments

    def encode(self, run: int, scope: int, previous: int | None, table: bytes) -> bytes:
        """Return the row for a JSON table of arguments. `previous` is the ordinal of a similar call, if any."""
        row = _Row(_decode_table(table))
        if not row.values:
            return b"{}"
        if previous is not None:
            for name, value in row.values.items():
                delta = self._delta(run, scope, previous, name, value)
                if delta is not None:
                    row.values[name] = msgspec.Raw(b"null")
                    row.deltas[name] = delta
        return msgspec.json.encode(row)

    def replace(self, run: int, scope: int, ordinal: int, table: bytes) -> bytes:
        """Return the row that gives a recorded call another JSON table of arguments."""
        row = self._row(run, scope, ordinal)
        row.replacement = _decode_table(table)
        return msgspec.json.encode(row)

    def _delta(self, run: int, scope: int, previous: int, name: str, value: msgspec.Raw) -> _Delta | None:
        """Return an argument as a delta against the call `previous`, or None if it is to be stored in full."""
        if len(value) <= MIN_DELTA_BYTES:
            return None
        data = bytes(value)
        if b'"kept"' in data:
            # The value may refer to a blob, and such references must stay intact in the row.
            return None
        base = self._expand(run, scope, previous, name)
        delta = _difference(previous, base.text, data.decode())
        if base.chain >= MAX_CHAIN or delta.head + delta.tail < MIN_DELTA_BYTES:
            return None
        return delta

    def _row(self, run: int, scope: int, ordinal: int) -> _Row:
        """Read the row of a call. A call without arguments has none."""
        data = self._view.get("values", value_key(run, scope, ordinal, ARGUMENTS))
        if data is None:
            return _Row()
        return _decode_row(data)

    def _expand(self, run: int, scope: int, ordinal: int, name: str) -> _Expanded:
        """Return the whole JSON of an argument. It is empty if the call has no such argument."""
        # Follow the chain back to a value that is cached, or stored in full.
        deltas: list[_Delta] = []
        current = ordinal
        while True:
            base = self._expanded.get((run, scope, current, name))
            if base is not None:
                break
            row = self._row(run, scope, current)
            if name not in row.deltas:
                data = bytes(row.values.get(name, b""))
                base = _Expanded(data.decode(), chain=0)
                break
            delta = row.deltas[name]
            deltas.append(delta)
            current = delta.base

        text = base.text
        for delta in reversed(deltas):
            text = text[: delta.head] + delta.text + text[len(text) - delta.tail :]
        expanded = _Expanded(text, base.chain + len(deltas))
        return self._expanded.put((run, scope, ordinal, name), expanded)


def _difference(base: int, old: str, new: str) -> _Delta:
    """Return the delta that turns `old`, the argument of the call `base`, into `new`."""

    def starts_differ(index: int) -> bool:
        return not new.startswith(old[: index + 1])

    def ends_differ(index: int) -> bool:
        return not new.endswith(old[-index - 1 :])

    # A binary search compares whole slices in C, which avoids a Python loop over every character. The common end must
    # not overlap the common start.
    shorter = min(len(old), len(new))
    head = bisect_left(range(shorter), True, key=starts_differ)
    tail = bisect_left(range(shorter - head), True, key=ends_differ)
    return _Delta(base, head, tail, new[head : len(new) - tail])
