"""Windows of an Arrow IPC stream.

A frame is often a single record batch, and pyarrow reads only whole batches. Mapping the file would avoid that, but a
blob may be encrypted or on another host. So pyarrow receives the real metadata, and *hollow* bodies: slices of an
untouched anonymous mapping that is as large as the payload. The address of a buffer in that mapping gives its offset in
the payload, from which the rows of a window are then copied.
"""

from __future__ import annotations

import io
import mmap
from functools import cache
from typing import Any, Final

import numpy as np
import pyarrow as pa

from graft.values.tables.payload import Payload
from graft.values.tables.protocol import CHUNK_BYTES

if int(pa.__version__.partition(".")[0]) < 16:  # it lacks string views, and before 14.0.1 it unpickles extension types
    raise ImportError("pyarrow is too old", name="pyarrow")

_PREFIX_BYTES: Final = 4
_VIEW: Final = np.dtype([("size", "<i4"), ("prefix", "V4"), ("buffer", "<i4"), ("offset", "<i4")])
_INLINE_VIEW_BYTES: Final = 12
_MAX_GAP_BYTES: Final = 4096  # between strings that are read together
_OFFSET_TYPES: Final[dict[type, Any]] = {
    **dict.fromkeys((pa.StringArray, pa.BinaryArray, pa.ListArray, pa.MapArray), np.dtype("<i4")),
    **dict.fromkeys((pa.LargeStringArray, pa.LargeBinaryArray, pa.LargeListArray), np.dtype("<i8")),
}


@cache
def _hollow_buffer(size: int) -> Any:
    return pa.py_buffer(mmap.mmap(-1, size, mmap.MAP_PRIVATE, mmap.PROT_READ))


class _HollowFile(io.RawIOBase):
    """The file that pyarrow reads. Each message has two prefixes, its metadata and, unless that is empty, a body."""

    def __init__(self, payload: Payload, offset: int) -> None:
        self._payload, self.position, self._follows_prefix = payload, offset, False

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> Any:
        offset, is_body = self.position, size != _PREFIX_BYTES and not self._follows_prefix
        self.position, self._follows_prefix = offset + size, size == _PREFIX_BYTES
        return (
            _hollow_buffer(self._payload.size).slice(offset, size) if is_body else self._payload.read_at(offset, size)
        )


class ArrowStream:
    """The stream that starts at `offset` in a payload."""

    def __init__(self, payload: Payload, offset: int = 0) -> None:
        self._payload, self._file = payload, _HollowFile(payload, offset)
        reader = pa.ipc.open_stream(self._file)
        self.schema, self._unread = reader.schema, (batch for batch in reader)
        self._batches: list[tuple[range, Any]] = []  # the rows of each hollow batch
        self._dictionaries: dict[tuple[Any, ...], Any] = {}

    def find_end(self) -> int:
        """Return the offset after the stream."""
        while self._read_batch():
            pass
        return self._file.position

    def read(self, column: int, rows: range) -> Any:
        """Return some rows of a column, as a valid chunked array."""
        while self._length < rows.stop:
            if not self._read_batch():
                raise EOFError("the payload is truncated")
        chunks = [
            self._copy(batch.column(column), start - held.start, stop - held.start)
            for held, batch in self._batches
            if (start := max(rows.start, held.start)) < (stop := min(rows.stop, held.stop))
        ]
        values = pa.chunked_array(chunks, self.schema.field(column).type)
        values.validate(full=True)
        return values

    @property
    def _length(self) -> int:
        return self._batches[-1][0].stop if self._batches else 0

    def _read_batch(self) -> bool:
        if (batch := next(self._unread, None)) is not None:
            self._batches.append((range(self._length, self._length + batch.num_rows), batch))
        return batch is not None

    def _copy(self, array: Any, start: int, stop: int) -> Any:
        """Return a slice of a hollow array, with its content."""
        if start == stop or pa.types.is_null(array.type):
            return pa.nulls(stop - start, array.type)
        if isinstance(array, pa.ExtensionArray):
            return pa.ExtensionArray.from_storage(array.type, self._copy(array.storage, start, stop))
        if isinstance(array, pa.DictionaryArray):
            indices, dictionary = self._copy(array.indices, start, stop), self._dictionary(array.dictionary)
            return pa.DictionaryArray.from_arrays(indices, dictionary, ordered=array.type.ordered)
        first, (validity, *buffers) = start - start % 8, array.buffers()  # a bitmap is read in whole bytes
        buffers, children = self._contents(array, buffers, first, stop)
        bitmap = self._bits(validity, first, stop) if validity else None
        copied = [data if data is None else pa.py_buffer(data) for data in (bitmap, *buffers)]
        return pa.Array.from_buffers(array.type, stop - first, copied, children=children).slice(start - first)

    def _contents(self, array: Any, buffers: list[Any], start: int, stop: int) -> tuple[list[Any], list[Any] | None]:
        """Return the buffers after the validity bitmap, and the children, for a slice of a hollow array."""
        if (dtype := _OFFSET_TYPES.get(type(array))) is not None:
            offsets = np.frombuffer(self._bits(buffers[0], start, stop + 1, 8 * dtype.itemsize), dtype)
            rebased, first, last = offsets - offsets[0], int(offsets[0]), int(offsets[-1])
            if array.type.num_fields:
                return [rebased], [self._copy(array.values, first, last)]
            return [rebased, self._bits(buffers[1], first, last, 8)], None
        if isinstance(array, (pa.StringViewArray, pa.BinaryViewArray)):
            return self._views(self._bits(buffers[0], start, stop, 8 * _VIEW.itemsize), buffers[1:]), None
        if isinstance(array, pa.StructArray):
            return [], [self._copy(array.field(index), start, stop) for index in range(array.type.num_fields)]
        if isinstance(array, pa.FixedSizeListArray):
            return [], [self._copy(array.values, start * array.type.list_size, stop * array.type.list_size)]
        if array.type.num_fields:
            raise TypeError(f"the type {array.type} is not supported")
        return [self._bits(buffers[0], start, stop, array.type.bit_width)], None

    def _dictionary(self, array: Any) -> Any:
        key = (array.type, len(array), *(buffer.address for buffer in array.buffers() if buffer))
        if key not in self._dictionaries:
            self._dictionaries[key] = self._copy(array, 0, len(array))
        return self._dictionaries[key]

    def _views(self, data: bytes, buffers: list[Any]) -> list[Any]:
        """Gather the strings that views refer to, which sorting may have scattered, into one buffer."""
        views, gathered = np.frombuffer(data, _VIEW).copy(), bytearray()
        indirect = np.flatnonzero(views["size"] > _INLINE_VIEW_BYTES)
        indirect = indirect[np.lexsort((views["offset"][indirect], views["buffer"][indirect]))]
        numbers, starts, sizes = (views[field][indirect].astype(np.int64) for field in ("buffer", "offset", "size"))
        stops = starts + sizes
        is_apart = (np.diff(numbers) != 0) | (np.diff(starts // CHUNK_BYTES) != 0)
        is_apart |= starts[1:] - stops[:-1] > _MAX_GAP_BYTES
        for run in np.split(np.arange(len(indirect)), np.flatnonzero(is_apart) + 1) if len(indirect) else ():
            first = int(starts[run[0]])
            block = self._bits(buffers[numbers[run[0]]], first, int(stops[run].max()), 8)
            for start, stop in zip((starts[run] - first).tolist(), (stops[run] - first).tolist(), strict=True):
                gathered += block[start:stop]
        views["buffer"][indirect], views["offset"][indirect] = 0, np.cumsum(sizes) - sizes
        return [views.tobytes(), gathered]

    def _bits(self, buffer: Any, start: int, stop: int, item_bits: int = 1) -> bytes:
        """Return the content of some items of a hollow buffer."""
        first, last = start * item_bits // 8, (stop * item_bits + 7) // 8
        if first == last:
            return b""
        if not 0 <= first < last <= buffer.size:
            raise ValueError("an array is larger than its buffer")
        return self._payload.read_at(buffer.address - _hollow_buffer(self._payload.size).address + first, last - first)
