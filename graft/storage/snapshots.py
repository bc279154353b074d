"""On-disk storage of exported and incoming snapshots::

    snapshots/
      ID.snapshot        a complete export; named ID.new while being written
      arriving           the bytes received so far
      arriving.meta      their SnapshotMeta, prefixed with a checksum

Exports are not reused after a restart; only the newest `retain` are left, for operators. An incoming transfer resumes
after a restart. In an encrypted data directory, neither survives one (`SnapshotCipher`).
"""

from __future__ import annotations

import os
from array import array
from collections.abc import Callable, Generator
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import BinaryIO, Final
from zlib import crc32

import msgspec

from graft.interfaces import Change, Dump
from graft.platform.disks import sync_data, sync_file
from graft.platform.files import sync_directory
from graft.raft.records import SnapshotMeta, StagedSnapshot, from_table, to_table
from graft.security.keys import KEYRING_FILE
from graft.storage.failures import translate
from graft.storage.snapshot_format import decode, encode, invalid_snapshot_error

CHECKSUM_BLOCK_BYTES: Final = 64 << 10
"""The unit of verification. Reads are widened to block boundaries."""

_BLOCK_BYTES = 16

RETAIN = 1


class BlockChecksums:
    """The CRC-32 of each block of a file. The last block may be short.

    Without these, on-disk corruption would be detected only by the receiver after a full transfer, and the same file
    would be resent forever.
    """

    def __init__(self) -> None:
        self._sums = array("L")
        self._partial = 0  # CRC of the incomplete last block
        self._size = 0

    def add(self, data: bytes) -> None:
        """Update the checksums with data appended to the file."""
        view = memoryview(data)
        while view:
            remaining = CHECKSUM_BLOCK_BYTES - self._size % CHECKSUM_BLOCK_BYTES
            self._partial = crc32(view[:remaining], self._partial)
            self._size += min(remaining, len(view))
            if self._size % CHECKSUM_BLOCK_BYTES == 0:
                self._sums.append(self._partial)
                self._partial = 0
            view = view[remaining:]

    def read(self, read: Callable[[int, int], bytes], offset: int, max_bytes: int) -> bytes | None:
        """Read a chunk with `read(size, offset)`, or return None if any of its blocks is corrupt."""
        first = offset // CHECKSUM_BLOCK_BYTES
        start, stop = first * CHECKSUM_BLOCK_BYTES, min(offset + max_bytes, self._size)
        stop = min(-(-stop // CHECKSUM_BLOCK_BYTES) * CHECKSUM_BLOCK_BYTES, self._size)
        data = read(max(0, stop - start), start)
        if len(data) != max(0, stop - start):
            return None
        for number in range(first, -(-stop // CHECKSUM_BLOCK_BYTES)):
            position = (number - first) * CHECKSUM_BLOCK_BYTES
            expected = self._sums[number] if number < len(self._sums) else self._partial
            if crc32(data[position : position + CHECKSUM_BLOCK_BYTES]) != expected:
                return None
        return data[offset - start : offset - start + max_bytes]


class SnapshotCipher:
    """The keystream of one file. If not `enabled`, data passes through unchanged.

    Transfers read and resume at arbitrary offsets, so this uses AES-CTR, which preserves them. Integrity comes from the
    plaintext's SHA-256, which the receiver checks. Each file has a random key that only this process knows, so a
    restart makes the file unreadable, and an incoming transfer starts over.
    """

    def __init__(self, enabled: bool) -> None:
        self._key = os.urandom(32) if enabled else None

    def apply(self, data: bytes, offset: int) -> bytes:
        """Encrypt or decrypt the bytes at `offset`."""
        if self._key is None:
            return data
        from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

        block, skip = divmod(offset, _BLOCK_BYTES)
        stream = Cipher(algorithms.AES(self._key), modes.CTR(block.to_bytes(_BLOCK_BYTES))).encryptor()
        stream.update(bytes(skip))
        return stream.update(data)


class SnapshotDirectory:
    """A directory that implements `graft.interfaces.Snapshots`, for one process. Calls per file must not overlap."""

    def __init__(self, path: Path | str, *, retain: int = RETAIN) -> None:
        self._path = Path(path)
        self._is_encrypted = os.path.exists(self._path.parent / KEYRING_FILE)
        self._retain = 0 if self._is_encrypted else retain
        self._incoming_cipher = SnapshotCipher(self._is_encrypted)
        self._incoming = self._path / "arriving"
        self._meta_file = self._path / "arriving.meta"
        self._unused: set[str] = set()
        self._exports: dict[str, tuple[BlockChecksums, SnapshotCipher]] = {}  # made by this process
        try:
            self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
            for leftover in self._path.glob("*.new"):
                leftover.unlink()
            self._unused = {file.stem for file in self._path.glob("*.snapshot")}
            self._prune()
            self._staged = self._recover()
            if self._is_encrypted:
                self.discard()
        except OSError as error:
            raise translate(error, self._path) from error

    def _file(self, id: str) -> Path:
        return self._path / f"{id}.snapshot"

    def export(self, id: str, dump: Dump, poll: Callable[[], None]) -> tuple[int, str]:
        unfinished = self._path / f"{id}.new"
        digest, checksums, cipher = sha256(), BlockChecksums(), SnapshotCipher(self._is_encrypted)
        size = 0
        try:
            with open(unfinished, "xb") as file:
                for block in encode(dump.rows):
                    poll()
                    digest.update(block)
                    stored = cipher.apply(block, size)
                    checksums.add(stored)
                    size += file.write(stored)
                file.flush()
                sync_file(file.fileno())
            os.rename(unfinished, self._file(id))
            sync_directory(self._path)
        except OSError as error:
            raise translate(error, self._path) from error
        finally:
            unfinished.unlink(missing_ok=True)
        self._exports[id] = checksums, cipher
        return size, digest.hexdigest()

    def read(self, id: str, offset: int, max_bytes: int) -> bytes | None:
        export = self._exports.get(id)
        try:
            with open(self._file(id), "rb", buffering=0) as file:
                if export is None:
                    return os.pread(file.fileno(), max_bytes, offset)
                checksums, cipher = export
                data = checksums.read(partial(os.pread, file.fileno()), offset, max_bytes)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise translate(error, self._path) from error
        if data is None:
            self._file(id).unlink(missing_ok=True)
            raise invalid_snapshot_error(f"the exported file {id} was damaged on disk")
        return cipher.apply(data, offset)

    def drop(self, id: str) -> None:
        self._unused.add(id)
        self._prune()

    def _prune(self) -> None:
        """Delete all but the newest unused exports. Ids sort by age."""
        for id in sorted(self._unused)[: max(0, len(self._unused) - self._retain)]:
            self._file(id).unlink(missing_ok=True)
            self._unused.discard(id)
            self._exports.pop(id, None)

    def _recover(self) -> StagedSnapshot | None:
        try:
            record, size = self._meta_file.read_bytes(), self._incoming.stat().st_size
        except FileNotFoundError:
            return None
        if record[:4] != crc32(record[4:]).to_bytes(4, "big"):
            return None
        try:
            meta = from_table(msgspec.msgpack.decode(record[4:]), SnapshotMeta)
        except ValueError:  # four zero bytes pass as the checksum of an empty record
            return None
        if size >= meta.size and self._checksum() != meta.checksum:  # crashed before verification
            return None
        return StagedSnapshot(meta, min(size, meta.size))

    def staged(self) -> StagedSnapshot | None:
        return self._staged

    def write(self, meta: SnapshotMeta, offset: int, data: bytes) -> int:
        try:
            staged = self._staged
            if staged is None or staged.meta.id != meta.id or offset == 0:
                staged = self._begin(meta)
            if offset == staged.offset:
                with open(self._incoming, "r+b") as file:
                    file.seek(offset)
                    file.write(self._incoming_cipher.apply(data, offset))
                    file.truncate()
                    sync_data(file.fileno())
                staged = self._staged = StagedSnapshot(meta, offset + len(data))
            if staged.offset == meta.size and self._checksum() != meta.checksum:
                self.discard()
                raise invalid_snapshot_error("file checksum mismatch")
        except OSError as error:
            raise translate(error, self._path) from error
        return staged.offset

    def _begin(self, meta: SnapshotMeta) -> StagedSnapshot:
        self.discard()
        self._incoming_cipher = SnapshotCipher(self._is_encrypted)
        self._incoming.touch(mode=0o600)
        record = msgspec.msgpack.encode(to_table(meta))
        with open(self._meta_file, "wb") as file:
            file.write(crc32(record).to_bytes(4, "big") + record)
            file.flush()
            sync_file(file.fileno())
        sync_directory(self._path)
        return StagedSnapshot(meta, 0)

    def _checksum(self) -> str:
        digest = sha256()
        with open(self._incoming, "rb") as file:
            while chunk := self._read_incoming(file, 1 << 20):
                digest.update(chunk)
        return digest.hexdigest()

    def _read_incoming(self, file: BinaryIO, size: int) -> bytes:
        offset = file.tell()
        return self._incoming_cipher.apply(file.read(size), offset)

    def rows(self, id: str) -> Generator[list[Change]]:
        if self._staged is None or self._staged.meta.id != id:
            raise invalid_snapshot_error("it is not staged")
        try:
            with open(self._incoming, "rb") as file:
                yield from decode(partial(self._read_incoming, file))
        except OSError as error:
            raise translate(error, self._path) from error

    def discard(self) -> None:
        self._staged = None
        self._meta_file.unlink(missing_ok=True)
        self._incoming.unlink(missing_ok=True)
