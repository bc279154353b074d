"""Windows of the payloads that `graft.values.sections` writes."""

from __future__ import annotations

import codecs
import json
import math
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, Final

import numpy as np

from graft.values.sections import PREFIX_BYTES, SectionReader
from graft.values.tables.payload import InertDecoder, Payload

FIRST_JSON_BYTES: Final = 2 << 10
MAX_JSON_BYTES: Final = 64 << 10  # per read, unless a single item is larger


class WindowReader(SectionReader):
    """A reader that returns only some rows of each section, and skips the others.

    An array of several dimensions becomes a matrix, whose columns are the first items of each row in C order.

    Attributes:
        shape: The stored shape of the last array.
    """

    def __init__(self, payload: Payload) -> None:
        super().__init__(payload, InertDecoder())
        self._rows, self._width = range(0), 0
        self._sections: dict[int, Any] = {}  # what later windows reuse, by offset
        self.shape: tuple[int, ...] = ()

    def start(self, rows: range, width: int) -> None:
        """Return to the first section, to read another window."""
        self.file.position, self._rows, self._width = 0, rows, width

    def shared(self, read: Callable[[SectionReader], Any]) -> Any:
        offset = self.file.position
        if offset not in self._sections:
            self._sections[offset] = read(SectionReader(self.file, self._decoder)), self.file.position
        value, self.file.position = self._sections[offset]
        return value

    def select(self, values: Any) -> Any:
        return values[self._rows.start : self._rows.stop]

    def arrow_column(self) -> Any:
        from graft.values.tables.arrow_streams import ArrowStream

        offset = self.file.position
        if offset not in self._sections:
            self._sections[offset] = ArrowStream(self.file, offset)
        self.file.position = self._sections[offset].find_end()
        return self._sections[offset].read(0, self._rows)

    def _items(self, dtype: Any, shape: list[int], order: Any) -> Any:
        self.shape, rows = tuple(shape), self._rows
        length, stride = shape[0] if shape else 1, math.prod(shape[1:])
        width = stride if len(shape) < 2 else min(stride, self._width)
        if dtype.hasobject and order == "F":  # JSON cannot be read from the middle
            whole = self.shared(lambda reader: reader._items(dtype, shape, order))
            return self.select(whole).reshape(len(rows), stride)[:, :width]
        read = self._objects(dtype) if dtype.hasobject else self._buffer(dtype, length * stride)
        matrix = np.empty((len(rows), width), dtype)
        if order == "F":
            positions = np.ravel_multi_index(np.unravel_index(np.arange(width), shape[1:]), shape[1:], order="F")
            for column, position in enumerate(positions.tolist()):
                matrix[:, column] = read(position * length + rows.start, len(rows))
        elif width < stride:
            for row in rows:
                matrix[row - rows.start] = read(row * stride, width)
        else:
            matrix = read(rows.start * stride, matrix.size).reshape(matrix.shape)
        return matrix[:, 0] if len(shape) < 2 else matrix

    def _buffer(self, dtype: Any, total: int) -> Callable[[int, int], Any]:
        """Skip a buffer, and return a function that reads a number of its items from a position."""
        offset, size = self.file.position, dtype.itemsize
        self.file.position += total * size

        def read(start: int, count: int) -> Any:
            data = bytearray(self.file.read_at(offset + start * size, count * size))
            return np.frombuffer(data, dtype) if data else np.zeros(count, dtype)

        return read

    def _objects(self, dtype: Any) -> Callable[[int, int], Any]:
        """Like `_buffer`, for a JSON list."""
        size, offset = int.from_bytes(self.file.read(PREFIX_BYTES), "little"), self.file.position
        self.file.position += size

        def read(start: int, count: int) -> Any:
            position, items = self._sections.get(offset, (math.inf, None))
            if position > start:
                position, items = 0, _list_items(self.file, offset, offset + size)
            self._sections[offset] = start + count, items
            selected = islice(items, start - position, start - position + count)
            return np.fromiter(map(self._decoder.decode, selected), object, count).astype(dtype, copy=False)

        return read


def _list_items(payload: Payload, offset: int, end: int) -> Iterator[Any]:
    """Yield the items of a compact JSON list, reading only as far as necessary."""
    decode_item, decode_text = json.JSONDecoder().raw_decode, codecs.getincrementaldecoder("utf-8")().decode
    text, start, offset, step = "", 0, offset + 1, FIRST_JSON_BYTES
    while offset < end:
        size = min(max(step, len(text) - start), end - offset)
        text, start = text[start:] + decode_text(payload.read_at(offset, size)), 0
        offset, step = offset + size, min(2 * step, MAX_JSON_BYTES)
        while True:
            try:
                item, stop = decode_item(text, start)
            except ValueError:
                break
            if text[stop : stop + 1] not in (",", "]"):  # a number may continue
                break
            yield item
            start = stop + 1
