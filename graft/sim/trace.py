"""An append-only event trace with a rolling hash, for comparing runs.

Records are flat tuples of integers, strings and None, so their repr is the same in every process. They are hashed in
blocks to bound memory.
"""

from __future__ import annotations

from hashlib import blake2b

Record = tuple[int | str | None, ...]

_BLOCK = 256


class Trace:
    """The hash of a sequence of records."""

    __slots__ = ("_block", "_hash")

    def __init__(self) -> None:
        self._hash = blake2b(digest_size=16)
        self._block: list[Record] = []

    def add(self, record: Record) -> None:
        self._block.append(record)
        if len(self._block) == _BLOCK:
            self._flush()

    def _flush(self) -> None:
        self._hash.update(repr(self._block).encode())
        self._block.clear()

    def hexdigest(self) -> str:
        """Return the hash. Call this only at the end, because flushing changes the block boundaries."""
        self._flush()
        return self._hash.hexdigest()
