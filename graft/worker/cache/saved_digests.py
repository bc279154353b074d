"""The lasting digests of one user on one machine (`graft.worker.cache.digests`). Everything here blocks.

They are in one sparse file: a hash table of fixed size, in which a full bucket loses a random record. It needs neither
locks nor syncs, because a record that a race or a crash has damaged fails its checksum, and merely costs a read.
A record also ends with its boot, since a power cut may keep a file's times and lose its content.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import blake2b
from typing import Final, NamedTuple

from graft.platform.processes import boot_id
from graft.worker.files.output_locks import machine_directory

BUCKETS: Final = 4096
BUCKET_BYTES: Final = 4096
RECORD_BYTES: Final = 64  # the file's tag, its digest, and a checksum of that and the whole identity
_TAG_BYTES: Final = 16
_DIGEST_END: Final = _TAG_BYTES + 32


class Identity(NamedTuple):
    device: int
    inode: int
    size: int
    mtime_ns: int
    ctime_ns: int


def find(identity: Identity) -> str:
    """Return the saved digest of a version of a file, or ""."""
    tag = _tag(identity)
    with suppress(OSError), _open_table() as table:
        for record in _read_bucket(table, tag):
            digest = record[_TAG_BYTES:_DIGEST_END]
            if record.startswith(tag) and record == _record(identity, digest):
                return digest.hex()
    return ""


def save(identity: Identity, digest: str) -> None:
    """Save a digest, in place of that of the file's earlier version."""
    if not boot_id():
        return
    tag = _tag(identity)
    with suppress(OSError), _open_table() as table:
        tags = [record[:_TAG_BYTES] for record in _read_bucket(table, tag)]
        slots = [tags.index(reusable) for reusable in (tag, bytes(_TAG_BYTES)) if reusable in tags]
        slot = slots[0] if slots else os.urandom(1)[0] % len(tags)
        os.pwrite(table, _record(identity, bytes.fromhex(digest)), _offset(tag) + slot * RECORD_BYTES)


@contextmanager
def _open_table() -> Iterator[int]:
    table = os.open(machine_directory() / "digests", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    try:
        yield table
    finally:
        os.close(table)


def _read_bucket(table: int, tag: bytes) -> list[bytes]:
    bucket = os.pread(table, BUCKET_BYTES, _offset(tag)).ljust(BUCKET_BYTES, b"\0")
    return [bucket[start : start + RECORD_BYTES] for start in range(0, BUCKET_BYTES, RECORD_BYTES)]


def _offset(tag: bytes) -> int:
    return int.from_bytes(tag) % BUCKETS * BUCKET_BYTES


def _tag(identity: Identity) -> bytes:
    return blake2b(b"%d %d" % identity[:2], digest_size=_TAG_BYTES).digest()


def _record(identity: Identity, digest: bytes) -> bytes:
    version = f"{boot_id()} {tuple(identity)}".encode()
    checksum = blake2b(version + digest, digest_size=RECORD_BYTES - _DIGEST_END).digest()
    return _tag(identity) + digest + checksum
