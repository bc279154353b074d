"""The base class of replicated records, and their encoding. `graft.engine.records` lists and decodes them."""

from __future__ import annotations

from hashlib import blake2b
from typing import Any, ClassVar, Final, Protocol

import msgspec
from msgspec.structs import astuple

VERSION: Final = 1


class Record(msgspec.Struct, eq=False, kw_only=True, gc=False):
    """The base of all records. Its fields follow those of the subclass and are not stored.

    `epoch` identifies the section that last edited the record. `hash` is its term in the state hash, or 0 until it is
    stored. Records refer to each other by number, so they have no cycles and need no GC tracking.
    """

    table: ClassVar[str]
    type_tag: ClassVar[str] = ""  # type tag of records that share the `meta` table
    first_fields: ClassVar[int | None] = None  # field count of the first version, if fields were added
    added_defaults: ClassVar[tuple[Any, ...]] = ()  # defaults of the added fields, in reverse

    epoch: int = 0
    hash: int = 0
    deleted: bool = False

    def key(self) -> bytes:
        raise NotImplementedError

    def stored(self) -> bytes | None:
        """Return the encoded record, or None if it was deleted."""
        return None if self.deleted else encode_record(self)


NOT_STORED: Final = len(Record.__struct_fields__)
_pack = msgspec.msgpack.Encoder().encode


class _NamedRecord(Protocol):
    type_tag: ClassVar[str]
    name: str


def meta_key(record: _NamedRecord) -> bytes:
    """Return a named record's key in the `meta` table. Names are hashed to fit the key size limit."""
    return f"{record.type_tag}:".encode() + blake2b(record.name.encode(), digest_size=16).digest()


def encode_record(record: Record) -> bytes:
    """Encode a record. Trailing added fields are omitted at their defaults, so old logs keep their state hash."""
    values = astuple(record)
    end = len(values) - NOT_STORED
    later = record.added_defaults
    # Usually all added fields but the oldest have their defaults, so these are compared in one go.
    if later and values[end - 1 : end - len(later) : -1] == later[:-1]:
        end, later = end - len(later) + 1, later[-1:]
    for default in later:
        if values[end - 1] != default:
            break
        end -= 1
    return _pack((VERSION, record.type_tag, *values[:end]) if record.type_tag else (VERSION, *values[:end]))
