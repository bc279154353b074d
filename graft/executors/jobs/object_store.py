"""A job store in S3, Google Cloud Storage or Azure. A claim is a conditional write."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from graft.errors import StorageError
from graft.executors.interface import JobRejected, Unavailable
from graft.storage.blobs.objects import (
    MAX_PARTS,
    PART_BYTES,
    RANGE_BYTES,
    PermanentStorageError,
    connect,
    translate_errors,
)


def open_store(url: str) -> ObjectJobStore:
    """Open a store with the credentials in the environment. Raises UsageError."""
    return ObjectJobStore(url)


class ObjectJobStore:
    """A `JobStore` in object storage."""

    def __init__(self, url: str) -> None:
        self.url = url
        self._store = connect(url, "store")

    def put(self, name: str, content: bytes | Path) -> None:
        with self._translate_errors(permanent=JobRejected):
            size = len(content) if isinstance(content, bytes) else content.stat().st_size
            self._store.put(name, content, chunk_size=max(PART_BYTES, size // MAX_PARTS + 1))

    def claim(self, name: str, content: bytes) -> bytes:
        from obstore.exceptions import AlreadyExistsError

        with self._translate_errors():
            with suppress(AlreadyExistsError):
                self._store.put(name, content, mode="create")
                return content
            return bytes(self._store.get(name).bytes())

    def get(self, name: str) -> bytes | None:
        with self._translate_errors(), suppress(FileNotFoundError):
            return bytes(self._store.get(name).bytes())
        return None

    def download(self, name: str, target: Path) -> None:
        with self._translate_errors(), suppress(FileNotFoundError):
            size = self._store.head(name)["size"]
            with target.open("wb") as file:
                for start in range(0, size, RANGE_BYTES):
                    file.write(self._store.get_range(name, start=start, end=min(start + RANGE_BYTES, size)))
            return
        raise FileNotFoundError(name)

    def names(self, prefix: str) -> list[str]:
        with self._translate_errors():
            return sorted(item["path"] for page in self._store.list(prefix or None) for item in page)

    def remove(self, names: Collection[str]) -> None:
        with self._translate_errors():
            try:
                self._store.delete(list(names))
            except FileNotFoundError:  # only S3 ignores missing objects
                for name in names:
                    with suppress(FileNotFoundError):
                        self._store.delete(name)

    @contextmanager
    def _translate_errors(self, permanent: type[Exception] = Unavailable) -> Iterator[None]:
        try:
            with translate_errors(self.url, "store"):
                yield
        except PermanentStorageError as error:
            raise permanent(f"{error.message}; {error.hint}") from None
        except StorageError as error:
            raise Unavailable(error.message) from None
