"""An append-only event trace with a rolling hash, for comparing runs.

Records are flat tuples of integers, strings and None, so their repr is the same in every process. They are hashed in
blocks to bound memory.
"""

from __future__ import annotations

from collections import deque
from hashlib import blake2b

Record = tuple[int | str | None, ...]

_BLOCK = 256


class Trace:
    """A trace that retains its last `keep` records, or all of them if `keep` is None."""

    __slots__ = ("_block", "_hash", "_retained", "count")

    def __init__(self, keep: int | None = 0) -> None:
        self._hash = blake2b(digest_size=16)
        self._block: list[Record] = []
        self._retained: deque[Record] = deque(maxlen=keep)
        self.count = 0

    def add(self, record: Record) -> None:
        self._block.append(record)
        if len(self._block) == _BLOCK:
            self._flush()

    def _flush(self) -> None:
        self._hash.update(repr(self._block).encode())
        self.count += len(self._block)
        self._retained.extend(self._block)
        self._block.clear()

    def hexdigest(self) -> str:
        """Return the hash. Call this only at the end, because flushing changes the block boundaries."""
        self._flush()
        return self._hash.hexdigest()

    def records(self) -> list[Record]:
        self._flush()
        return list(self._retained)
