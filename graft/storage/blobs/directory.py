"""The artifact store in a data directory::

    files/
      0f3a…         a read-only artifact, named by its SHA-256
      .new-…        an artifact being written
      handed/…      private copies for steps
      .lock         see `BlobDirectory._locked`

A file is renamed to its hash only after it is synced, so a named file is complete even after a crash.

Steps get private copies, so they cannot modify the stored file. To detect other writers, every artifact has the
modification time `FIXED_MTIME_NS`; a file with any other time is treated as corrupt.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import tempfile
import threading
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

from graft.errors import StorageError, StoreCorrupt, StoreFull
from graft.interfaces import Blob
from graft.plan.artifacts import HASH
from graft.platform import LINUX
from graft.platform.disks import clone_file, sync_data, sync_file
from graft.platform.files import DISK_FULL_ERRNOS, sync_directory
from graft.security.keys.file_keys import file_key
from graft.storage.blobs.common import BLOB_CHUNK_BYTES, RECOVERY_HINT, Pins, check_content

if TYPE_CHECKING:
    from graft.storage.blobs.encryption import BlobCipher

FIXED_MTIME_NS: Final = 315_619_200 * 10**9  # 1980-01-02, the earliest day that every archive format supports
TEMP_PREFIX: Final = ".new-"
OVERLAP_BYTES: Final = 2 << 20  # from this size, a chunk is hashed in another thread while it is written
EARLY_SYNC_BYTES: Final = 16 << 20  # from this size, it is also synced meanwhile, since hashing takes longer
MIN_BATCH_FILES: Final = 16  # A batch syncs the file system, so it also waits for the writes of other programs.
LOCK: Final = ".lock"
COPIES_DIRECTORY: Final = "handed"
FREE_SPACE_HINT: Final = "free some space and try again; `graft prune` removes old runs and their artifacts"


class BlobDirectory:
    """A `BlobStore` in a local directory, which is created on first use. It is encrypted if its data directory is."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory.absolute()
        self._pins = Pins()

    @cached_property
    def _cipher(self) -> BlobCipher | None:
        if not (key := file_key(self.directory)):
            return None
        from graft.storage.blobs.encryption import BlobCipher

        return BlobCipher(key)

    def put(self, pieces: Iterable[bytes], sha256: str = "") -> Blob:
        with closing(self.create()) as writer:
            for chunk in pieces:
                writer.write(chunk)
            return writer.commit(sha256)

    def put_all(self, files: Collection[tuple[str, Iterable[bytes]]]) -> None:
        """Store the contents of some hashes, in order, like `put`. Many share two syncs, instead of taking two each."""
        if len(files) < MIN_BATCH_FILES or not LINUX:
            for sha256, chunks in files:
                self.put(chunks, sha256)
            return
        from graft.platform.file_sync import sync_file_system

        batch: dict[str, str] = {}
        try:
            for sha256, chunks in files:
                with closing(self.create()) as writer:
                    for chunk in chunks:
                        writer.write(chunk)
                    writer.commit(sha256, batch)
            with self._translate_errors():
                sync_file_system(self.directory)
                self._publish(batch)
        except BaseException:
            for name in batch:
                with suppress(OSError):
                    os.unlink(name)
            raise

    def create(self) -> BlobWriter:
        """Start a blob. The caller must commit or close the writer."""
        with self._translate_errors():
            self.directory.mkdir(parents=True, exist_ok=True)
            return BlobWriter(self, self._cipher, *tempfile.mkstemp(prefix=TEMP_PREFIX, dir=self.directory))

    def open(self, sha256: str) -> BinaryIO:
        """Open a blob for reading, without copying it."""
        with self._translate_errors(), ExitStack() as stack:
            path = self._verified_path(sha256)
            stored = stack.enter_context(open(path, "rb", opener=_open_nofollow))
            file: BinaryIO = stored
            if self._cipher is not None:
                if self._cipher.has_encrypted(stored):
                    file = self._cipher.open(stored)
                elif hashlib.file_digest(stored, "sha256").hexdigest() != sha256:  # otherwise it predates the key
                    raise StoreCorrupt(f"the stored file {path} cannot be decrypted", hint=RECOVERY_HINT)
                file.seek(0)
            stack.pop_all()
            return file

    def encrypt_existing(self) -> None:
        """Rewrite the plaintext blobs. A corrupt one moves to its actual hash, and so is reported as missing."""
        assert self._cipher is not None, "the data directory is not encrypted"
        for entry in self._entries():
            if entry.is_file(follow_symlinks=False):
                with self._translate_errors(), open(entry.path, "rb", opener=_open_nofollow) as file:
                    if self._cipher.has_encrypted(file):
                        continue
                    if self.put(iter(partial(file.read, BLOB_CHUNK_BYTES), b"")).sha256 != entry.name:
                        os.unlink(entry.path)

    def _mark_as_blob(self, descriptor: int) -> None:
        """Give a file the owner, mode and time of a blob."""
        owner = os.stat(self.directory)
        if os.geteuid() == 0 and owner.st_uid != 0:  # steps run as that user and can touch only their own files
            os.fchown(descriptor, owner.st_uid, owner.st_gid)
        os.fchmod(descriptor, 0o444)
        os.utime(descriptor, ns=(FIXED_MTIME_NS, FIXED_MTIME_NS))

    def _publish(self, hashes: Mapping[str, str]) -> None:
        """Rename synced files to their hashes, replacing any existing, possibly corrupt, copies."""
        with self._locked(fcntl.LOCK_SH):
            for name, sha256 in hashes.items():
                os.rename(name, self.directory / sha256)
        sync_directory(self.directory)

    def has(self, sha256: str) -> bool:
        try:
            return os.stat(self._path(sha256)).st_mtime_ns == FIXED_MTIME_NS
        except OSError:
            return False

    def _path(self, sha256: str) -> Path:
        """Return an artifact's path, validating the hash to prevent path traversal."""
        if not HASH.fullmatch(sha256):
            raise StoreCorrupt(f"{sha256[:80]!r} is not the SHA-256 of a file")
        return self.directory / sha256

    def _verified_path(self, sha256: str) -> Path:
        """Return an artifact's path. Raises StoreCorrupt if it is missing or was modified."""
        path = self._path(sha256)
        with self._translate_errors():
            try:
                is_changed = os.stat(path).st_mtime_ns != FIXED_MTIME_NS
            except FileNotFoundError:
                raise StoreCorrupt(f"the stored file {path} is missing", hint=RECOVERY_HINT) from None
        if is_changed:
            raise StoreCorrupt(f"the stored file {path} was modified", hint=RECOVERY_HINT)
        return path

    def read(self, sha256: str, offset: int = 0) -> Iterator[bytes]:
        with self._translate_errors(), self.open(sha256) as file:
            file.seek(min(offset, file.seek(0, os.SEEK_END)))
            while chunk := file.read(BLOB_CHUNK_BYTES):
                yield chunk

    def touch(self, sha256: str) -> None:
        """Mark a file as just used, which defers its removal. Raises StoreCorrupt if it is missing or damaged."""
        path = self._verified_path(sha256)
        with suppress(OSError):  # it may be another user's
            os.utime(path, ns=(FIXED_MTIME_NS, FIXED_MTIME_NS), follow_symlinks=False)

    def hand_out(self, sha256: str, place: Path) -> None:
        self.touch(sha256)
        with (
            self._translate_errors(),
            self.open(sha256) as source,
            open(place, "xb") as copy,
        ):
            if self._cipher is not None or not clone_file(source.fileno(), copy.fileno()):
                shutil.copyfileobj(source, copy, BLOB_CHUNK_BYTES)

    def new_path(self, name: str) -> Path:
        """Return a path for a step's private copy, in a new directory that the caller must remove."""
        with self._translate_errors():
            handed = self.directory / COPIES_DIRECTORY
            handed.mkdir(parents=True, exist_ok=True)
            return Path(tempfile.mkdtemp(dir=handed)) / (os.path.basename(name) or "file")

    def hold(self, hashes: Collection[str], until: float) -> list[str]:
        with self._translate_errors():
            self.directory.mkdir(parents=True, exist_ok=True)
            with self._locked(fcntl.LOCK_SH):
                self._pins.add(hashes, until, time.time())
                return [sha256 for sha256 in hashes if not self.has(sha256)]

    def untouched(self, since: float) -> frozenset[str]:
        return frozenset(entry.name for entry in self._entries() if _touched_at(entry) < since)

    def remove(self, hashes: Collection[str], untouched_since: float) -> int:
        freed = 0
        for sha256 in hashes:
            with (
                self._translate_errors(),
                suppress(FileNotFoundError, BlockingIOError),
                self._locked(fcntl.LOCK_EX | fcntl.LOCK_NB),
            ):
                stat = os.stat(self.directory / sha256)
                if stat.st_ctime < untouched_since and not self._pins.has(sha256, time.time()):
                    os.unlink(self.directory / sha256)
                    freed += stat.st_size
        return freed

    def hashes(self) -> list[str]:
        return sorted(entry.name for entry in self._entries())

    def sizes(self) -> dict[str, int]:
        """Return the size of each blob, by hash."""
        sizes = {}
        for entry in self._entries():
            with suppress(OSError):  # already removed
                sizes[entry.name] = entry.stat(follow_symlinks=False).st_size
        return sizes

    def clear_leftovers(self) -> None:
        """Remove temporary files left by killed processes. Requires exclusive use of the directory."""
        shutil.rmtree(self.directory / COPIES_DIRECTORY, ignore_errors=True)
        with suppress(OSError):
            for name in os.listdir(self.directory):
                if name.startswith(TEMP_PREFIX):
                    os.unlink(self.directory / name)

    def _entries(self) -> list[os.DirEntry[str]]:
        """List the artifacts, skipping any directories that steps may have created here."""
        with self._translate_errors():
            try:
                with os.scandir(self.directory) as entries:
                    names = [entry for entry in entries if HASH.fullmatch(entry.name)]
                    return [entry for entry in names if not entry.is_dir(follow_symlinks=False)]
            except FileNotFoundError:
                return []

    @contextmanager
    def _locked(self, operation: int) -> Iterator[None]:
        """Lock the directory, so that removing an artifact cannot race with storing it again."""
        descriptor = os.open(self.directory / LOCK, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
        try:
            fcntl.flock(descriptor, operation)
            yield
        finally:
            fcntl.flock(descriptor, fcntl.LOCK_UN)  # a pool's forked workers may share the descriptor
            os.close(descriptor)

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Translate OS errors into storage errors."""
        try:
            yield
        except OSError as error:
            if error.errno in DISK_FULL_ERRNOS:
                raise StoreFull(f"no space left for the files in {self.directory}", hint=FREE_SPACE_HINT) from error
            raise StorageError(f"cannot use {self.directory}: {error.strerror or error}") from error


class BlobWriter:
    """A blob that is being written. Closing it without a commit discards it."""

    def __init__(self, blobs: BlobDirectory, cipher: BlobCipher | None, descriptor: int, name: str) -> None:
        self._blobs, self._descriptor, self._name = blobs, descriptor, name
        self._digest, self._size = hashlib.sha256(), 0
        self._encryptor = None if cipher is None else cipher.encryptor()

    def write(self, chunk: bytes) -> int:
        hashing = None
        if len(chunk) < OVERLAP_BYTES:
            self._digest.update(chunk)
        else:
            hashing = threading.Thread(target=self._digest.update, args=(chunk,), daemon=True)
            hashing.start()
        try:
            with self._blobs._translate_errors():
                if self._encryptor is None:
                    _write(self._descriptor, chunk)
                else:
                    for start in range(0, len(chunk), BLOB_CHUNK_BYTES):  # a chunk may be a whole array
                        _write(self._descriptor, self._encryptor.update(bytes(chunk[start : start + BLOB_CHUNK_BYTES])))
                if len(chunk) >= EARLY_SYNC_BYTES:
                    sync_data(self._descriptor)
        finally:
            if hashing is not None:
                hashing.join()  # the caller may reuse its buffer
        self._size += len(chunk)
        return len(chunk)

    def commit(self, sha256: str = "", batch: dict[str, str] | None = None) -> Blob:
        """Store the blob durably and close the writer. Raises StoreCorrupt if `sha256` is given and does not match.

        With `batch`, only add the file's temporary name and its hash to that.
        """
        with closing(self), self._blobs._translate_errors():
            check_content(self._digest.hexdigest(), sha256)
            if self._encryptor is not None:
                _write(self._descriptor, self._encryptor.finish())
            self._blobs._mark_as_blob(self._descriptor)
            if batch is None:
                sync_file(self._descriptor)
                self._blobs._publish({self._name: self._digest.hexdigest()})
            else:
                batch[self._name] = self._digest.hexdigest()
            self._name = ""
        return Blob(self._digest.hexdigest(), self._size)

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            if self._name:
                with suppress(OSError):
                    os.unlink(self._name)
            os.close(descriptor)


def _open_nofollow(path: str, flags: int) -> int:
    """Open without following symlinks, which a step could use to make a root member read other files."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)


def _write(descriptor: int, chunk: bytes) -> None:
    rest = memoryview(chunk)
    while rest:
        rest = rest[os.write(descriptor, rest) :]


def _touched_at(entry: os.DirEntry[str]) -> float:
    """Return when the file was last stored or used."""
    try:
        return entry.stat(follow_symlinks=False).st_ctime
    except OSError:
        return float("inf")  # already removed
