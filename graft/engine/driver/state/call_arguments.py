"""The stored arguments of the calls of async flows.

An agent passes its whole conversation to every call, so storing each in full would take quadratic space. A large
argument is therefore stored as a *delta*: the part of its JSON that differs from the same argument of the previous call
of that task. The row is `[values, deltas]`, each a table by name.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any, Final, NamedTuple

import msgspec

from graft.engine.driver.state.bounded_cache import LruCache
from graft.engine.driver.state.view import StateView
from graft.engine.records import ARGUMENTS, value_key
from graft.plan.spilled import decode_stored

MIN_DELTA_BYTES: Final = 1024  # saved
MAX_CHAIN: Final = 256  # deltas that depend on each other, which bounds the cost of reading one
CACHED_VALUES: Final = 256


class _Delta(msgspec.Struct, array_like=True):
    """The text between the first `head` and the last `tail` characters of the argument of the call `base`."""

    base: int
    head: int
    tail: int
    text: str


class _Row(msgspec.Struct, array_like=True):
    values: dict[str, msgspec.Raw] = {}
    deltas: dict[str, _Delta] = {}


class _Expanded(NamedTuple):
    text: str
    chain: int


_decode_row: Final = msgspec.json.Decoder(_Row).decode
_decode_table: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class CallArguments:
    def __init__(self, view: StateView) -> None:
        self._view = view
        self._expanded = LruCache[tuple[int, int, int, str], _Expanded](CACHED_VALUES)

    def clear(self) -> None:
        self._expanded.clear()

    def read(self, run: int, scope: int, ordinal: int) -> dict[str, Any]:
        """Return the arguments of a call, as stored values."""
        row = self._row(run, scope, ordinal)
        values = {name: decode_stored(bytes(value)) for name, value in row.values.items()}
        for name in values.keys() & row.deltas.keys():
            values[name] = decode_stored(self._expand(run, scope, ordinal, name).text.encode())
        return values

    def encode(self, run: int, scope: int, previous: int | None, table: bytes) -> bytes:
        """Return the row for a JSON table of arguments. `previous` is the ordinal of a similar call, if any."""
        row = _Row(_decode_table(table))
        for name, value in row.values.items() if previous is not None else ():
            if len(value) > MIN_DELTA_BYTES and b'"kept"' not in bytes(value):  # blob references must stay intact
                assert previous is not None
                base = self._expand(run, scope, previous, name)
                delta = _difference(previous, base.text, bytes(value).decode())
                if base.chain < MAX_CHAIN and delta.head + delta.tail >= MIN_DELTA_BYTES:
                    row.values[name], row.deltas[name] = msgspec.Raw(b"null"), delta  # it keeps the order of names
        return msgspec.json.encode(row) if row.values else b"{}"

    def _row(self, run: int, scope: int, ordinal: int) -> _Row:
        data = self._view.get("values", value_key(run, scope, ordinal, ARGUMENTS))
        return _Row() if data is None else _decode_row(data)

    def _expand(self, run: int, scope: int, ordinal: int, name: str) -> _Expanded:
        key, deltas = (run, scope, ordinal, name), list[_Delta]()
        while (base := self._expanded.get((run, scope, ordinal, name))) is None:
            row = self._row(run, scope, ordinal)
            if name not in row.deltas:
                base = _Expanded(bytes(row.values.get(name, b"")).decode(), 0)
                break
            deltas.append(row.deltas[name])
            ordinal = deltas[-1].base
        text = base.text
        for delta in reversed(deltas):
            text = text[: delta.head] + delta.text + text[len(text) - delta.tail :]
        return self._expanded.put(key, _Expanded(text, base.chain + len(deltas)))


def _difference(base: int, old: str, new: str) -> _Delta:
    shared = min(len(old), len(new))
    head = bisect_left(range(shared), True, key=lambda last: not new.startswith(old[: last + 1]))
    tail = bisect_left(range(shared - head), True, key=lambda last: not new.endswith(old[-last - 1 :]))
    return _Delta(base, head, tail, new[head : len(new) - tail])
