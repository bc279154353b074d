"""The content-addressed blobs that an owner's jobs read: each is uploaded once, and removed when no job needs it.

Another process may sweep a blob that this one is about to use, and a store may lose its contents. The job then reports
a lost attempt before its step starts, and the blob is uploaded again.
"""

from __future__ import annotations

import hashlib
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import chain
from pathlib import Path
from typing import BinaryIO

from graft.executors.interface import JobStore
from graft.executors.jobs.paths import chunks_of
from graft.executors.jobs.records import Request, decode, decode_manifest, input_name, inputs_directory
from graft.executors.layout import request_name
from graft.plan.artifacts import named_hashes
from graft.storage.blobs import BLOB_CHUNK_BYTES


class SharedInputs:
    """The shared blobs of one owner. Methods block, are thread-safe and raise what the store does."""

    def __init__(self, store: JobStore, owner: str) -> None:
        self._store, self._owner = store, owner
        self._used_at: dict[str, float] = {}  # uploaded blobs
        self._stagings: list[float] = []  # the start times of those in progress
        self._lock = threading.Lock()  # for `_used_at` and removals
        self._upload_locks = [threading.Lock() for _ in range(256)]  # by the first byte of the hash

    @contextmanager
    def staging(self) -> Iterator[None]:
        """Protect the blobs that are used in this block, which must write the request that names them."""
        self._stagings.append(started_at := time.monotonic())
        try:
            yield
        finally:
            self._stagings.remove(started_at)

    def use(self, sha256: str) -> bool:
        """Return whether a blob has been uploaded, and if so defer its removal."""
        with self._lock:
            if is_uploaded := sha256 in self._used_at:
                self._used_at[sha256] = time.monotonic()
            return is_uploaded

    def add(self, file: BinaryIO) -> str:
        """Upload a file if necessary, and return its hash. It is read only once, because it may be changing."""
        head = file.read(BLOB_CHUNK_BYTES)
        if len(head) < BLOB_CHUNK_BYTES:
            return self.put(hashlib.sha256(head).hexdigest(), head)
        digest = hashlib.sha256()
        with tempfile.NamedTemporaryFile(prefix="graft-") as copy:
            for chunk in chain([head], chunks_of(file)):
                digest.update(chunk)
                copy.write(chunk)
            copy.flush()
            return self.put(digest.hexdigest(), Path(copy.name))

    def put(self, sha256: str, content: bytes | Path) -> str:
        with self._upload_locks[int(sha256[:2], 16)]:
            if not self.use(sha256):
                self._store.put(input_name(self._owner, sha256), content)
                self._used_at[sha256] = time.monotonic()
        return sha256

    def forget_uploads(self) -> None:
        with self._lock:
            self._used_at.clear()

    def sweep(self, idle_seconds: float) -> None:
        """Remove the blobs that no stored request needs, unless this process has used them recently."""
        cutoff = min([time.monotonic() - idle_seconds, *self._stagings])
        stored = {name.rpartition("/")[2] for name in self._store.names(inputs_directory(self._owner))}
        if not stored:
            return
        with suppress(ValueError):  # a request of another version may need any of them
            unneeded = stored - self._needed()
            with self._lock:
                idle = [sha256 for sha256 in unneeded if self._used_at.get(sha256, cutoff) <= cutoff]
                for sha256 in idle:
                    self._used_at.pop(sha256, None)
                self._store.remove([input_name(self._owner, sha256) for sha256 in idle])

    def _needed(self) -> set[str]:
        needed, manifests = set[str](), set[str]()
        for name in self._store.names(self._owner):
            if name == request_name(self._owner, name.split("/")[1]) and (data := self._store.get(name)):
                request = decode(data, Request)
                needed.update(named_hashes(request.start.values))
                manifests.add(request.files.manifest)
        for sha256 in filter(None, manifests):
            if data := self._store.get(input_name(self._owner, sha256)):
                needed.update(entry.sha256 for entry in decode_manifest(data).values())
        return needed | manifests
