"""Random access to a payload, and a decoder for its cells that runs no user code."""

from __future__ import annotations

import io
import math
from collections.abc import Callable
from typing import Any, Final

from graft.plan.tags import TAG, Body, describe, displayed
from graft.values.decoding import Decoder
from graft.values.tables.protocol import ConversionError

READ_AHEAD_BYTES: Final = 16 << 10


class BudgetExceeded(ConversionError):
    """More of a payload is needed than may be read."""


class Payload(io.RawIOBase):
    """A file of `size` bytes, of which at most `budget` may be read. `fetch` takes an offset and a size."""

    def __init__(self, fetch: Callable[[int, int], bytes], size: int, budget: float = math.inf) -> None:
        self._fetch, self.size, self._budget = fetch, size, budget
        self._block_offset, self._block = 0, b""
        self.position = 0

    def read_at(self, offset: int, size: int) -> bytes:
        """Return exactly `size` bytes, without changing the position."""
        if min(offset, size) < 0 or offset + size > self.size:
            raise EOFError("the payload is truncated")
        self._budget -= size
        if self._budget < 0:
            raise BudgetExceeded("the first rows, or the labels that they refer to, are too large")
        if not size or size > READ_AHEAD_BYTES:
            return self._fetch(offset, size)
        if not 0 <= offset - self._block_offset <= len(self._block) - size:
            self._block_offset, self._block = offset, self._fetch(offset, min(READ_AHEAD_BYTES, self.size - offset))
        return self._block[offset - self._block_offset :][:size]

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        data = self.read_at(self.position, size)
        self.position += size
        return data

    def readinto(self, buffer: Any) -> int:
        buffer[:] = self.read(len(buffer))
        return len(buffer)


class InertDecoder(Decoder):
    """A decoder that imports no class and loads no pickle. Instances of users' classes get their JSON form."""

    def find_class(self, reference: str, base: type = object, description: str = "") -> Any:
        raise LookupError(f"`{reference}` is not imported for a preview")

    def _restore(self, body: Body) -> Any:
        if "data" in body and ("module" in body or not body["codec"].startswith("numpy.")):
            return describe(body)
        try:
            return super()._restore(body)
        except LookupError, ImportError, TypeError:  # the last one if a JSON form is not hashable
            return displayed({TAG: body})
