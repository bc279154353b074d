"""Validation of LMDB's two meta pages, which LMDB trusts without a checksum.

Transaction N writes meta page N & 1, so the two numbers are always consecutive. A bit flip in either breaks that or the
parity, and a mismatched root is caught by `records.Head`. The layouts are `MDB_page`, `MDB_meta` and `MDB_db` from
liblmdb 0.9 (data version 1, 64-bit, native byte order).
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct

import msgspec

Read = Callable[[int, int], bytes]
"""A positional read, `(offset, size) -> bytes`, short at EOF. Use `os.pread`, since a mapping could fault."""

MAGIC = 0xBEEFC0DE
DATA_VERSION = 1
NONE = (1 << 64) - 1  # the root of an empty tree
HEADER = Struct("=QHHHH")  # page number, pad, flags, lower, upper
META_FLAG = 0x08
INTEGER_KEY = 0x08  # set on the free-page tree
MAX_DEPTH = 32
MAX_MAP_BYTES = 1 << 46  # half of a process's address space

_META = Struct("=IIQQ")  # magic, version, address, map size
_TREE = Struct("=IHHQQQQQ")
_END = Struct("=QQ")  # last page, transaction


class Tree(msgspec.Struct, frozen=True):
    """A B+ tree descriptor (`MDB_db`). `root` is NONE for an empty tree."""

    pad: int
    flags: int
    depth: int
    branch_pages: int
    leaf_pages: int
    overflow_pages: int
    entries: int
    root: int

    SIZE = _TREE.size

    @staticmethod
    def unpack(data: bytes, offset: int = 0) -> Tree:
        return Tree(*_TREE.unpack_from(data, offset))


class MetaPage(msgspec.Struct, frozen=True):
    """The tree roots as of `transaction`. `last_page` is the highest page ever used."""

    page_size: int
    free: Tree
    main: Tree
    last_page: int
    transaction: int


class InvalidMeta(Exception):
    """Meta pages that LMDB could not have written."""


def read_newest(read: Read) -> MetaPage:
    """Return the meta page that LMDB would choose. Raises InvalidMeta.

    A writer may commit between reads, so retry until the first page is unchanged around the read of the second.
    """
    first = _read_meta(read(0, 256), 0)
    while True:
        second = _read_meta(read(first.page_size, 256), 1)
        before, first = first, _read_meta(read(0, 256), 0)
        if first == before:
            break
    if first.page_size != second.page_size:
        raise InvalidMeta("the meta pages disagree about the page size")
    older, newer = sorted((first, second), key=lambda meta: meta.transaction)
    if newer.transaction - older.transaction != 1 and newer.transaction != 0:
        raise InvalidMeta(
            f"the meta pages have non-consecutive transactions {first.transaction} and {second.transaction}"
        )
    return newer


def _read_meta(page: bytes, slot: int) -> MetaPage:
    start = HEADER.size
    if len(page) < start + _META.size + 2 * _TREE.size + _END.size:
        raise InvalidMeta(f"meta page {slot} is truncated")
    number, _pad, flags, _lower, _upper = HEADER.unpack_from(page)
    magic, version, _address, map_size = _META.unpack_from(page, start)
    if (number, flags, magic, version) != (slot, META_FLAG, MAGIC, DATA_VERSION):
        raise InvalidMeta(f"meta page {slot} has an invalid header")
    if map_size > MAX_MAP_BYTES:  # readers would map this much
        raise InvalidMeta(f"meta page {slot} has an impossible map size, {map_size}")
    free = Tree.unpack(page, start + _META.size)
    main = Tree.unpack(page, start + _META.size + _TREE.size)
    last_page, transaction = _END.unpack_from(page, start + _META.size + 2 * _TREE.size)
    meta = MetaPage(free.pad, free, main, last_page, transaction)
    if problem := _find_problem(meta, slot):
        raise InvalidMeta(f"meta page {slot} has {problem}")
    return meta


def renumber(page: bytes, transaction: int) -> bytes:
    """Return a copy of a meta page as `transaction` would have written it."""
    end = HEADER.size + _META.size + 2 * _TREE.size
    _number, *head = HEADER.unpack_from(page)
    last_page, _transaction = _END.unpack_from(page, end)
    roots, rest = page[HEADER.size : end], page[end + _END.size :]
    return HEADER.pack(transaction & 1, *head) + roots + _END.pack(last_page, transaction) + rest


def _find_problem(meta: MetaPage, slot: int) -> str | None:
    size = meta.page_size
    if size < 512 or size > 0x8000 or size & (size - 1):
        return f"an impossible page size, {size}"
    if meta.transaction and meta.transaction & 1 != slot:
        return f"transaction {meta.transaction}, which belongs on the other meta page"
    if meta.free.flags != INTEGER_KEY or meta.main.flags != 0 or meta.main.pad != 0:
        return "impossible flags"
    for tree in (meta.free, meta.main):
        if tree.depth > MAX_DEPTH or (tree.root != NONE and not 1 < tree.root <= meta.last_page):
            return f"an impossible root, page {tree.root}"
    return None
