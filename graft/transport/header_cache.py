"""HPACK codecs that remember the header blocks which a connection repeats.

After a method's first call, its headers are usually just references to the connection's table (RFC 7541, section 6.1).
Such a block leaves the table as it is, so it means the same until a block of another kind passes.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

from hpack import Decoder, Encoder, HeaderTuple

MAX_BLOCKS: Final = 64  # in each cache

_ONLY_REFERENCES: Final = re.compile(rb"[\x81-\xfe]{1,32}")
"""A short block of indexed fields, each of which is one byte."""


class CachingEncoder(Encoder):
    """An encoder for h2, which passes it pairs of names and values."""

    def __init__(self) -> None:
        super().__init__()
        self._blocks: dict[tuple[Any, ...], bytes] = {}

    def encode(self, headers: Iterable[Any], huffman: bool = True) -> bytes:
        fields = tuple(headers)
        # The first block after a change of the table's size must announce that.
        if not self.header_table.resized and (known := self._blocks.get(fields)) is not None:
            return known
        block = super().encode(fields, huffman)
        _update(self._blocks, block, fields, block)
        return block


class CachingDecoder(Decoder):
    """A decoder whose limits do not change once it is in use."""

    def __init__(self) -> None:
        super().__init__()
        self._fields: dict[tuple[bytes, bool], tuple[HeaderTuple, ...]] = {}

    def decode(self, data: bytes, raw: bool = False) -> list[HeaderTuple]:
        key = (bytes(data), raw)
        fields = self._fields.get(key)
        if fields is None:
            fields = tuple(super().decode(data, raw))
            _update(self._fields, data, key, fields)
        return list(fields)


def _update(cache: dict[Any, Any], block: bytes, key: object, value: object) -> None:
    """Cache the result for a block, or empty the cache if it is full or the block may have changed the table."""
    if len(cache) < MAX_BLOCKS and _ONLY_REFERENCES.fullmatch(block):
        cache[key] = value
    else:
        cache.clear()
