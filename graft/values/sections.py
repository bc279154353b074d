"""The payload format of arrays and pandas objects: a sequence of length-prefixed JSON headers and raw buffers."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, BinaryIO, Final

import msgspec
import numpy as np
from numpy.lib.format import descr_to_dtype, dtype_to_descr

from graft.values.decoding import Decoder
from graft.values.encoding import JSON_SCALARS, Encoder
from graft.values.registry import codecs_of

PREFIX_BYTES: Final = 8


class SectionWriter:
    """A writer of sections, which must be read in the same order."""

    def __init__(self, file: BinaryIO, encoder: Encoder) -> None:
        self.file, self._encoder = file, encoder.embedded()

    def header(self, *values: Any) -> None:
        self._json([self._encoder.exact(value) for value in values])

    def _json(self, value: Any) -> None:
        data = msgspec.json.encode(value)
        self.file.write(len(data).to_bytes(PREFIX_BYTES, "little"))
        self.file.write(data)

    def array(self, array: Any) -> None:
        """Write a numpy array, without copying it if it is contiguous."""
        dtype, order = array.dtype, "F" if array.flags.fnc else "C"
        description = dtype.char if dtype.hasobject else dtype_to_descr(dtype)
        if dtype.metadata or descr_to_dtype(description) != dtype:
            raise TypeError(f"the dtype {dtype} is not supported")
        self.header(description, list(array.shape), order)
        if dtype.hasobject:
            items = array.ravel(order).tolist()
            self._json(items if set(map(type, items)) <= JSON_SCALARS else self._encoder.items(items))
        elif array.nbytes:
            self.file.write(array.ravel(order).view(np.uint8).data)


class SectionReader:
    """The reader for `SectionWriter`. `graft.values.tables.sections` has one that reads only some rows."""

    def __init__(self, file: Any, decoder: Decoder) -> None:
        self.file, self._decoder = file, decoder

    def header(self) -> Any:
        data = self.file.read(int.from_bytes(self.file.read(PREFIX_BYTES), "little"))
        values = msgspec.json.decode(data)
        return self._decoder.decode(values) if b"{" in data else values

    def shared(self, read: Callable[[SectionReader], Any]) -> Any:
        """Read sections that do not have an item for each row, such as column names and categories."""
        return read(self)

    def select(self, values: Any) -> Any:
        """Return the rows that are being read, of a sequence that has no section."""
        return values

    def arrow_column(self) -> Any:
        return codecs_of("pyarrow").read_column(self.file)

    def array(self) -> Any:
        """Read a numpy array into new, writable memory."""
        description, shape, order = self.header()
        return self._items(descr_to_dtype(description), shape, order)

    def _items(self, dtype: Any, shape: list[int], order: Any) -> Any:
        if dtype.hasobject:
            flat = np.fromiter(self.header(), object, math.prod(shape)).astype(dtype, copy=False)
            return flat.reshape(shape, order=order)
        array = np.empty(shape, dtype, order)
        remaining = array.ravel(order).view(np.uint8).data if array.nbytes else b""
        while remaining:
            if not (count := self.file.readinto(remaining)):
                raise EOFError("the payload is truncated")
            remaining = remaining[count:]
        return array
