"""A full integrity check of an LMDB file that does not use LMDB.

LMDB trusts page numbers, so corruption can crash it or return data from another tree or transaction. This walk follows
every reference with `pread` and verifies:

* each page's number, flags, bounds and depth, and that it is reached exactly once;
* each tree's key order, separators and counters;
* each record's checksum;
* that every page is either in use or free, which catches references to stale copies of a page.

The tests compare it with py-lmdb's `lmdb.verify`; decision 14 explains why that does not replace it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from itertools import pairwise
from struct import Struct, unpack_from
from zlib import crc32

import msgspec

from graft.errors import StoreCorrupt
from graft.storage.meta_pages import HEADER, MAX_DEPTH, NONE, InvalidMeta, MetaPage, Read, Tree, read_newest
from graft.storage.records import (
    ALL_TABLES,
    CHECKSUM_BYTES,
    HEAD,
    HEAD_KEY,
    ODD,
    ODD_TABLES,
    Head,
    checksum_seed,
    describe,
    pack_checksum,
)

BRANCH, LEAF, OVERFLOW = 0x01, 0x02, 0x04  # page flags
BIG, SUBTREE = 0x01, 0x02  # node flags

_NODE = Struct("=HHHH")  # low, high, flags, key size
_U64 = Struct("=Q")
_PAGES = Struct("=I")

MAX_DAMAGES = 50
MANY_PAGES = 1 << 20
"""Above this page count, at least half the file must exist, so that a corrupt count cannot exhaust memory."""


class Damage(msgspec.Struct, frozen=True):
    """One integrity problem. `where` is `structure`, `table NAME` or a record's name."""

    where: str
    what: str

    def __str__(self) -> str:
        return f"{self.where}: {self.what}"


class _Stop(Exception):
    """A signal to end the walk after MAX_DAMAGES problems."""


class Walk:
    """A single integrity check of one file."""

    required_tables = ALL_TABLES

    def __init__(self, read: Read) -> None:
        self._read = read
        self._damages: list[Damage] = []
        self.pages = 0
        self.records = 0

    def run(self) -> tuple[Damage, ...]:
        """Check the whole file and return up to MAX_DAMAGES problems."""
        return self._collect(self._walk_all)

    def run_top(self) -> tuple[Damage, ...]:
        """Check only what opening reads: the meta pages, the table directory and the head.

        A file shorter than its page count gets a full check. The missing pages may legitimately be free, but reading a
        live one would kill the process with SIGBUS.
        """
        return self._collect(self._walk_top)

    def _collect(self, walk: Callable[[MetaPage], None]) -> tuple[Damage, ...]:
        try:
            meta = read_newest(self._read)
            self._size = meta.page_size
            self._count = meta.last_page + 1
            if self._count > MANY_PAGES and not self._read(self._count // 2 * self._size, 1):
                raise InvalidMeta(f"the file is much shorter than its {self._count} pages")
            self._live = bytearray(self._count)
            self._free = bytearray(self._count)
            walk(meta)
        except InvalidMeta as problem:
            self._damages.append(Damage("structure", str(problem)))
        except _Stop:
            pass
        return tuple(self._damages)

    def _walk_top(self, meta: MetaPage) -> None:
        if not self._read(self._count * self._size - 1, 1):
            return self._walk_all(meta)
        tables = self._walk_main(meta)
        if HEAD in tables:
            self._walk_table(HEAD, tables[HEAD], meta.transaction)

    def _walk_all(self, meta: MetaPage) -> None:
        self._walk_free(meta)
        tables = self._walk_main(meta)
        for table in (*self.required_tables, *ODD_TABLES):
            if table in tables:
                self._walk_table(table, tables[table], meta.transaction)
        self._check_coverage()

    def _report(self, location: str, detail: str) -> None:
        self._damages.append(Damage(location, detail))
        if len(self._damages) >= MAX_DAMAGES:
            raise _Stop

    def _walk_free(self, meta: MetaPage) -> None:
        lists: list[bytes] = []
        transactions: list[int] = []
        for key, flags, value in self._nodes("structure", meta.free, _native):
            if len(key) != _U64.size or flags & SUBTREE:
                self._report("structure", "a free list has an invalid key")
                continue
            transactions.append(_U64.unpack(key)[0])
            lists.append(value)
        if any(not 0 < number <= meta.transaction for number in transactions):
            self._report("structure", "a free list belongs to a later transaction")
        for value in lists:
            self._mark_free(value)

    def _mark_free(self, value: bytes) -> None:
        count = len(value) // _U64.size - 1
        numbers = unpack_from(f"={count + 1}Q", value) if count >= 0 else (0,)
        if len(value) % _U64.size or numbers[0] != count:
            return self._report("structure", "a free list has the wrong length")
        before = self._count
        for number in numbers[1:]:
            if not 1 < number < before:
                return self._report("structure", f"a free list is out of order at page {number}")
            if self._free[number]:
                self._report("structure", f"page {number} is free twice")
            self._free[number] = 1
            before = number

    def _walk_main(self, meta: MetaPage) -> dict[str, Tree]:
        tables: dict[str, Tree] = {}
        for key, flags, value in self._nodes("structure", meta.main, bytes):
            name = key.decode("ascii", "replace")
            if name not in (*self.required_tables, *ODD_TABLES) or flags != SUBTREE or len(value) != Tree.SIZE:
                self._report("structure", f"unexpected table {name!r}")
                continue
            tree = Tree.unpack(value)
            if tree.flags or tree.pad:
                self._report(f"table {name}", "it has impossible flags")
            else:
                tables[name] = tree
        required = (
            self.required_tables if tables.keys().isdisjoint(ODD_TABLES) else (*self.required_tables, *ODD_TABLES)
        )
        for name in required:
            if name not in tables:
                self._report(f"table {name}", "it is missing")
        return tables

    def _walk_table(self, table: str, tree: Tree, transaction: int) -> None:
        start = checksum_seed(table.removesuffix(ODD))
        head: bytes | None = None
        for key, flags, value in self._nodes(f"table {table}", tree, bytes):
            self.records += 1
            if flags or pack_checksum(crc32(key + value[CHECKSUM_BYTES:], start)) != value[:CHECKSUM_BYTES]:
                self._report(describe(table, key), "its checksum is wrong")
            elif table == HEAD and key == HEAD_KEY:
                head = value[CHECKSUM_BYTES:]
        if table == HEAD:
            self._check_head(head, transaction)

    def _check_head(self, payload: bytes | None, transaction: int) -> None:
        if payload is None:
            return self._report("structure", "the head record is missing")
        try:
            head = Head.unpack(payload)
        except StoreCorrupt as problem:
            return self._report(describe(HEAD, HEAD_KEY), problem.message)
        if head.transaction != transaction:
            self._report(
                "structure", f"the head is from transaction {head.transaction}, but the root is from {transaction}"
            )

    def _nodes(self, location: str, tree: Tree, order: Callable[[bytes], bytes]) -> Iterator[tuple[bytes, int, bytes]]:
        """Yield (key, flags, value) for each leaf node in key order, recording any structural problems."""
        if tree.root == NONE:
            if tree.depth or tree.entries or tree.branch_pages or tree.leaf_pages or tree.overflow_pages:
                self._report(location, "it is empty but has nonzero counters")
            return
        counters = _Counters()
        last: bytes | None = None
        # Each page with its depth, and the range `low <= key < high` in which a lookup would reach it.
        stack: list[tuple[int, int, bytes | None, bytes | None]] = [(tree.root, 1, None, None)]
        while stack:
            number, depth, low, high = stack.pop()
            page = self._page(location, number)
            if page is None:
                continue
            flags = HEADER.unpack_from(page)[2]
            if flags == BRANCH and depth < min(tree.depth, MAX_DEPTH):
                counters.branch += 1
                stack.extend(self._children(location, number, page, depth, low, high, order))
                continue
            if flags != LEAF or depth != tree.depth:  # All leaves of a B+ tree have the same depth.
                self._report(location, f"page {number} has the wrong kind, {flags:#x} at depth {depth}")
                continue

            counters.leaf += 1
            for key, node_flags, value in self._leaf_nodes(location, number, page, counters):
                counters.entries += 1
                rank = order(key)
                if (last is not None and rank <= last) or (low is not None and rank < low):
                    self._report(location, f"page {number} is out of order at key {key.hex()}")
                if high is not None and rank >= high:
                    self._report(location, f"page {number} holds key {key.hex()}, which belongs on a later page")
                last = rank
                yield key, node_flags, value

        expected = (tree.branch_pages, tree.leaf_pages, tree.overflow_pages, tree.entries)
        if expected != (counters.branch, counters.leaf, counters.overflow, counters.entries):
            self._report(location, f"expected counters {expected}, found {counters}")

    def _page(self, location: str, number: int) -> bytes | None:
        if not self._claim(location, number):
            return None
        page = self._read(number * self._size, self._size)
        if len(page) < self._size or _U64.unpack_from(page)[0] != number:
            self._report(location, f"page {number} is missing")
            return None
        return page

    def _claim(self, location: str, number: int) -> bool:
        if not 1 < number < self._count:
            self._report(location, f"it refers to page {number} of {self._count}")
            return False
        if self._live[number]:
            self._report(location, f"page {number} is used twice")
            return False
        self._live[number] = 1
        self.pages += 1
        return True

    def _pointers(self, location: str, number: int, page: bytes) -> tuple[int, ...]:
        """Return the validated node offsets in a page, or () if the page is invalid."""
        _number, _pad, _flags, lower, upper = HEADER.unpack_from(page)
        count = (lower - HEADER.size) // 2
        if count < 1 or lower % 2 or not HEADER.size < lower <= upper <= self._size:
            self._report(location, f"page {number} has impossible bounds")
            return ()
        pointers = unpack_from(f"={count}H", page, HEADER.size)
        if min(pointers) < upper or max(pointers) > self._size - _NODE.size:
            self._report(location, f"page {number} has an out-of-bounds node")
            return ()
        return pointers

    def _children(
        self,
        location: str,
        number: int,
        page: bytes,
        depth: int,
        low: bytes | None,
        high: bytes | None,
        order: Callable[[bytes], bytes],
    ) -> list[tuple[int, int, bytes | None, bytes | None]]:
        """Return a branch page's children in reverse order, each with its bounding separators."""
        children: list[int] = []
        separators: list[bytes | None] = []
        for position, pointer in enumerate(self._pointers(location, number, page)):
            bottom, middle, top, key_size = _NODE.unpack_from(page, pointer)
            children.append(bottom | middle << 16 | top << 32)
            start = pointer + _NODE.size
            if position == 0:
                separators.append(low)  # its separator is not used
            elif start + key_size > self._size or not key_size:
                self._report(location, f"page {number} has an out-of-bounds separator")
                return []
            else:
                separators.append(order(page[start : start + key_size]))
        known = [separator for separator in (*separators, high) if separator is not None]
        if any(left >= right for left, right in pairwise(known)):
            self._report(location, f"page {number} has separators out of order")
        separators.append(high)
        return [(child, depth + 1, separators[i], separators[i + 1]) for i, child in enumerate(children)][::-1]

    def _leaf_nodes(
        self, location: str, number: int, page: bytes, counters: _Counters
    ) -> Iterator[tuple[bytes, int, bytes]]:
        size = self._size
        for pointer in self._pointers(location, number, page):
            bottom, top, flags, key_size = _NODE.unpack_from(page, pointer)
            start = pointer + _NODE.size
            data, length = start + key_size, bottom | top << 16
            if flags == BIG:
                value = self._overflow(location, page[data : data + _U64.size], length, counters)
                if value is None:
                    continue
            elif flags in (0, SUBTREE) and data + length <= size:
                value = page[data : data + length]
            else:
                self._report(location, f"page {number} has an impossible node")
                continue
            yield page[start:data], flags & SUBTREE, value

    def _overflow(self, location: str, reference: bytes, length: int, counters: _Counters) -> bytes | None:
        """Return a value of `length` bytes from overflow pages, or None if they are invalid."""
        if len(reference) < _U64.size:
            self._report(location, "an overflow page reference is truncated")
            return None
        first: int = _U64.unpack(reference)[0]
        count = (HEADER.size - 1 + length) // self._size + 1
        counters.overflow += count
        if first + count > self._count:
            self._report(location, f"it refers to page {first} of {self._count}")
            return None
        if not all(self._claim(location, number) for number in range(first, first + count)):
            return None
        data = self._read(first * self._size, HEADER.size + length)
        if len(data) < HEADER.size + length:
            self._report(location, f"page {first} is missing")
            return None
        number, _pad, flags, _lower, _upper = HEADER.unpack_from(data)
        if number != first or flags != OVERFLOW or _PAGES.unpack_from(data, 12)[0] != count:
            self._report(location, f"page {first} is not the expected overflow page")
            return None
        return data[HEADER.size :]

    def _check_coverage(self) -> None:
        both = neither = 0
        for number in range(2, self._count):
            live, free = self._live[number], self._free[number]
            both += live & free
            neither += not (live or free)
        if both:
            self._report("structure", f"{both} pages are both in use and free")
        if neither:
            self._report("structure", f"{neither} pages are neither in use nor free")


class _Counters:
    """The pages and entries counted in one tree."""

    def __init__(self) -> None:
        self.branch = self.leaf = self.overflow = self.entries = 0

    def __repr__(self) -> str:
        return str((self.branch, self.leaf, self.overflow, self.entries))


def _native(key: bytes) -> bytes:
    """Convert a free-list key, a native-endian integer, to a sortable form."""
    return int.from_bytes(key, sys.byteorder).to_bytes(8, "big") if len(key) <= 8 else key
