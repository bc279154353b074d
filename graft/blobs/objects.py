"""The artifact store for S3, Google Cloud Storage, Azure or a shared directory::

    LOCATION/
      owner              the cluster that owns these files
      SHA256/1f0c9a…     the contents, under a new name for each upload; it ends in `.enc` if they are encrypted
      key                the key of the encrypted objects, wrapped by the master key

Objects cannot be locked, and members upload, pin and remove them concurrently. So an object is never refreshed in
place: pinning makes a server-side copy under a new name, and removal deletes only names that were old when listed.
Objects younger than `MIN_AGE_SECONDS` are never removed, so the copy survives.

`obstore` is imported on demand and reads credentials from the environment.
"""

from __future__ import annotations

import hashlib
import math
import os
import re
import tempfile
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING, Any, Final

from attrs import frozen

from graft.blobs.client_options import client_options
from graft.blobs.common import PIECE, RECOVERY_HINT, Pins, check_content
from graft.blobs.credentials import aws_options
from graft.errors import KeyUnavailable, StorageError, StoreCorrupt, UsageError
from graft.files import sync_directory
from graft.interfaces import Blob, BlobStore
from graft.plan.artifacts import HASH
from graft.platform.disks import sync_file

if TYPE_CHECKING:
    from obstore.store import ObjectStore

    from graft.blobs.encryption import BlobCipher
    from graft.keys.keyring import Keyring

MIN_AGE_SECONDS: Final = 3600.0
RANGE_BYTES: Final = 8 << 20  # per download request, small enough to finish in time on a slow link
PART_BYTES: Final = 5 << 20  # the minimum part size on S3
MAX_PARTS: Final = 10_000  # per S3 upload
UPLOAD_CONCURRENCY: Final = 4
MAX_PREFIX_LISTINGS: Final = 16  # above this count and FULL_LISTING_FRACTION of all files, list everything instead
FULL_LISTING_FRACTION: Final = 0.1
RETRIES: Final = 3
OWNER: Final = "owner"
KEY: Final = "key"
ENCRYPTED_SUFFIX: Final = ".enc"

_CODE = re.compile(r"<Code>(\w+)</Code>")
_PERMANENT = re.compile(
    r"<Code>(AccessDenied|InvalidAccessKeyId|SignatureDoesNotMatch|NoSuchBucket|ContainerNotFound|EntityTooLarge"
    r"|InvalidArgument|InvalidRequest|NotImplemented)</Code>"
)
_WRONG_REGION = re.compile(r"redirect without LOCATION|<Code>(PermanentRedirect|AuthorizationHeaderMalformed)</Code>")
_INVALID_REQUEST = "builder error"  # obstore's only message for a forbidden or invalid URL


class PermanentStorageError(StorageError):
    """A failure that repeating the request will not fix."""


class _CopyDeleted(Exception):
    """Another member has renewed, encrypted or removed the object that is being read."""


@frozen
class _Copy:
    """One stored object. `touched` is a Unix time on the store's clock."""

    name: str
    touched: float
    size: int

    @property
    def is_encrypted(self) -> bool:
        return self.name.endswith(ENCRYPTED_SUFFIX)


def open_objects(location: str, *, min_age_seconds: float = MIN_AGE_SECONDS) -> ObjectBlobs:
    """Open the store at an `s3://`, `gs://` or `az://` URL or a directory, without any request. Raises UsageError."""
    directory = Path(location) if location.startswith("/") else None
    store = connect(location, "storage.files", directory)
    return ObjectBlobs(store, location, directory=directory, min_age_seconds=min_age_seconds)


def connect(location: str, setting: str, directory: Path | None = None) -> ObjectStore:
    """Create the client for the location that `setting` names. Raises UsageError."""
    try:
        from obstore.exceptions import BaseError
        from obstore.store import LocalStore, from_url
    except ImportError:
        hint = "pip install 'graft-flow[object-storage]'"
        raise UsageError(f"{setting} needs the extra `object-storage`", hint=hint) from None
    options: dict[str, Any] = aws_options() if location.startswith("s3:") else {}
    options["retry_config"] = {"max_retries": RETRIES}
    options["client_options"] = client_options(location, options.get("endpoint", ""))
    try:
        return (
            from_url(location, **options)
            if directory is None
            else LocalStore(directory, mkdir=True, automatic_cleanup=True)
        )
    except (BaseError, ValueError, OSError) as error:
        raise UsageError(f"{setting}: {location} cannot be used: {_summarize_error(error)}") from None


class ObjectBlobs:
    """A `BlobStore` in object storage. `location` appears in messages; `directory` is set for a local store."""

    def __init__(
        self,
        store: ObjectStore,
        location: str,
        *,
        directory: Path | None = None,
        min_age_seconds: float = MIN_AGE_SECONDS,
        wall: Callable[[], float] = time.time,
    ) -> None:
        self.location = location
        self._store, self._directory, self._min_age, self._wall = store, directory, min_age_seconds, wall
        self.keyring: Keyring | None = None  # if set, uploads are encrypted
        self._known_key = b""
        self._pins = Pins()
        self._cluster: str | None = None  # set by `claim`
        self._file_count = math.inf  # at the latest complete listing

    def claim(self, cluster: str) -> None:
        """Claim this location. Raises StorageError if another cluster owns it, which would delete our files."""
        import obstore
        from obstore.exceptions import AlreadyExistsError

        self._cluster = cluster
        if (owner := self._owner()) is None:
            with translate_errors(self.location), suppress(AlreadyExistsError):
                obstore.put(self._store, OWNER, cluster.encode(), mode="create")
            owner = self._owner()
        if owner != cluster:
            hint = f"each cluster needs its own location; if {owner} no longer exists, remove the object `{OWNER}`"
            raise StorageError(f"{self.location} belongs to the cluster {owner}", hint=hint)

    def _owner(self) -> str | None:
        return None if (owner := self._get(OWNER)) is None else owner.decode(errors="replace")

    def _get(self, name: str) -> bytes | None:
        with translate_errors(self.location), suppress(FileNotFoundError):
            return bytes(self._store.get(name).bytes())
        return None

    def _key(self, *, create: bool = False) -> bytes:
        """Return the location's key. It is fetched for each use, so that no upload depends on a deleted one."""
        from obstore.exceptions import AlreadyExistsError

        if self.keyring is None:
            raise KeyUnavailable(f"{self.location} is encrypted", hint="enable `encryption` on every member")
        if (wrapped := self._get(KEY)) is None and (create or self._known_key):
            with translate_errors(self.location), suppress(AlreadyExistsError):
                self._store.put(KEY, self.keyring.envelopes.encrypt(self._known_key or os.urandom(32)), mode="create")
                self._sync(KEY)
            wrapped = self._get(KEY)
        if wrapped is None:
            raise KeyUnavailable(f"the object `{KEY}` is missing from {self.location}", hint=RECOVERY_HINT)
        try:
            self._known_key = self.keyring.envelopes.decrypt(wrapped)
        except KeyUnavailable as error:
            if not self._known_key:  # otherwise another member has a newer master key, or the provider is down
                raise KeyUnavailable(f"cannot decrypt {self.location}: {error.message}", hint=error.hint) from None
        return self._known_key

    def _cipher(self, *, create: bool = False) -> BlobCipher:
        from graft.blobs.encryption import BlobCipher

        return BlobCipher(self._key(create=create))

    def rewrap_key(self) -> None:
        """Atomically wrap the location's key with the current master key. Raises StorageError."""
        if self.keyring is not None and self._get(KEY) is not None:
            wrapped, name = self.keyring.envelopes.encrypt(self._key()), f"{KEY}.{token_hex(8)}"
            with translate_errors(self.location):
                self._store.put(name, wrapped)
                self._sync(name)
                self._store.rename(name, KEY)
                self._sync(KEY)

    def encrypt_existing(self) -> None:
        """Replace the plaintext objects, if encryption is enabled. Raises StorageError."""
        for sha256, copies in self._copies().items() if self.keyring is not None else ():
            if plaintext := [copy.name for copy in copies if not copy.is_encrypted]:
                with suppress(StoreCorrupt):  # removed meanwhile, or damaged
                    self._put(self.read(sha256), sha256, max(PART_BYTES, copies[-1].size // MAX_PARTS + 1))
                    with translate_errors(self.location), suppress(FileNotFoundError):
                        self._store.delete(plaintext)

    def upload(self, source: BlobStore, sha256: str) -> None:
        """Copy a file from `source`, in parts that are large enough for its size."""
        part = PART_BYTES
        while any(source.read(sha256, part * MAX_PARTS)):  # if it is missing here, another member may yet upload it
            part *= 2
        try:
            self._put(source.read(sha256), sha256, part)
        except StoreCorrupt as error:
            raise PermanentStorageError(error.message, hint=error.hint) from None

    def put(self, pieces: Iterable[bytes], sha256: str = "") -> Blob:
        """Upload a file. If its hash is not given, spool it to local disk first to compute one."""
        if sha256:
            return self._put(pieces, sha256)
        digest = hashlib.sha256()
        with tempfile.TemporaryFile() as file:
            for chunk in pieces:
                digest.update(chunk)
                file.write(chunk)
            part = max(PART_BYTES, file.tell() // MAX_PARTS + 1)
            file.seek(0)
            return self._put(iter(lambda: file.read(PIECE), b""), digest.hexdigest(), part)

    def _put(self, pieces: Iterable[bytes], sha256: str, part: int = PART_BYTES) -> Blob:
        import obstore

        digest, size = hashlib.sha256(), 0

        def checked() -> Iterator[bytes]:
            nonlocal size
            for chunk in pieces:
                digest.update(chunk)
                size += len(chunk)
                yield chunk
            check_content(digest.hexdigest(), sha256)  # an aborted upload leaves no object

        chunks = checked()
        if self.keyring is not None:
            from graft.keys.streams import encrypt_stream

            chunks = encrypt_stream(self._cipher(create=True).records, chunks)
            part += part // 1000  # for the authentication tags
        with translate_errors(self.location):
            name = _new_name(sha256, self.keyring is not None)
            obstore.put(self._store, name, _upload_body(chunks), chunk_size=part, max_concurrency=UPLOAD_CONCURRENCY)
            self._sync(name)
        return Blob(sha256, size)

    def _sync(self, name: str) -> None:
        """Sync an object in a directory store. Real object stores are durable once they respond."""
        if self._directory is not None:
            file = self._directory / name
            descriptor = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
            try:
                os.utime(descriptor)  # a local copy is a hard link, which keeps the old mtime
                sync_file(descriptor)
            finally:
                os.close(descriptor)
            sync_directory(file.parent)
            sync_directory(self._directory)

    def has(self, sha256: str) -> bool:
        return bool(HASH.fullmatch(sha256)) and bool(self._copies([sha256]))

    def _newest(self, sha256: str) -> _Copy:
        copies = self._copies([sha256]) if HASH.fullmatch(sha256) else {}
        if not copies:
            raise StoreCorrupt(f"the stored file {sha256[:80]} is missing from {self.location}", hint=RECOVERY_HINT)
        return copies[sha256][-1]

    def read(self, sha256: str, offset: int = 0) -> Iterator[bytes]:
        while True:
            copy = self._newest(sha256)
            with suppress(_CopyDeleted):
                for chunk in (self._decrypt if copy.is_encrypted else self._download)(copy, offset):
                    yield chunk
                    offset += len(chunk)
                return

    def _decrypt(self, copy: _Copy, offset: int) -> Iterator[bytes]:
        from graft.blobs.encryption import seekable_file

        with self._cipher().open(seekable_file(partial(self._download, copy), copy.size)) as file:
            file.seek(min(offset, copy.size))
            yield from iter(partial(file.read, PIECE), b"")

    def _download(self, copy: _Copy, offset: int) -> Iterator[bytes]:
        import obstore

        while offset < copy.size:
            with translate_errors(self.location):
                try:
                    end = min(offset + RANGE_BYTES, copy.size)
                    data = memoryview(obstore.get_range(self._store, copy.name, start=offset, end=end))
                except FileNotFoundError:
                    raise _CopyDeleted from None
            for start in range(0, len(data), PIECE):
                yield bytes(data[start : start + PIECE])
            offset += len(data)

    def hand_out(self, sha256: str, place: Path) -> None:
        self.hold([sha256], self._wall())
        with open(place, "xb") as file:
            file.writelines(self.read(sha256))
        place.chmod(0o444)

    def hold(self, hashes: Collection[str], until: float) -> list[str]:
        self._pins.add(hashes, until, self._wall())
        copies = self._copies(hashes)
        return [sha256 for sha256 in hashes if sha256 not in copies or not self._retain_until(copies[sha256], until)]

    def _retain_until(self, copies: list[_Copy], until: float) -> bool:
        return copies[-1].touched + self._min_age >= until or self._renew(copies)

    def _renew(self, copies: list[_Copy]) -> bool:
        """Copy the file to a new name and delete its old copies. Return whether that succeeded."""
        import obstore
        from obstore.exceptions import BaseError

        newest = copies[-1]
        try:
            name = _new_name(newest.name.partition("/")[0], newest.is_encrypted)
            obstore.copy(self._store, newest.name, name)
            self._sync(name)
            obstore.delete(self._store, [copy.name for copy in copies])
        except (BaseError, FileNotFoundError):
            return False  # already removed, or too large to copy; the caller uploads it again
        return True

    def untouched(self, since: float) -> frozenset[str]:
        before = min(since, self._wall() - self._min_age)
        return frozenset(sha256 for sha256, copies in self._copies().items() if copies[-1].touched < before)

    def remove(self, hashes: Collection[str], untouched_since: float) -> int:
        import obstore

        now, expired = self._wall(), list[_Copy]()
        before = min(untouched_since, now - self._min_age)
        for sha256, copies in self._copies(hashes).items():
            if copies[-1].touched < before and not self._pins.has(sha256, now):
                expired += copies
        if expired:
            if self._cluster is not None and self._owner() != self._cluster:
                raise StorageError(f"{self.location} no longer belongs to the cluster {self._cluster}")
            with translate_errors(self.location):
                obstore.delete(self._store, [copy.name for copy in expired])
        return sum({copy.name.partition("/")[0]: copy.size for copy in expired}.values())

    def _copies(self, hashes: Collection[str] | None = None) -> dict[str, list[_Copy]]:
        """Return each file's objects, oldest first, for `hashes` or by default for all files."""
        import obstore

        requested = None if hashes is None else frozenset(filter(HASH.fullmatch, hashes))
        one_by_one = requested is not None and len(requested) <= max(
            MAX_PREFIX_LISTINGS, FULL_LISTING_FRACTION * self._file_count
        )
        by_hash: dict[str, list[_Copy]] = {}
        with translate_errors(self.location):
            for prefix in (f"{item}/" for item in requested or ()) if one_by_one else (None,):
                for page in obstore.list(self._store, prefix):
                    for item in page:
                        sha256, _, number = item["path"].partition("/")
                        if number and HASH.fullmatch(sha256) and (requested is None or sha256 in requested):
                            copy = _Copy(item["path"], item["last_modified"].timestamp(), item["size"])
                            by_hash.setdefault(sha256, []).append(copy)
        if requested is None:
            self._file_count = len(by_hash)
        for copies in by_hash.values():
            copies.sort(key=lambda copy: copy.touched)
        return by_hash


@contextmanager
def translate_errors(location: str, setting: str = "storage.files") -> Iterator[None]:
    """Translate `obstore` errors into storage errors."""
    from obstore.exceptions import BaseError, PermissionDeniedError, UnauthenticatedError

    try:
        yield
    except (BaseError, OSError) as error:
        message = f"cannot use {location}: {_summarize_error(error)}"
        if _INVALID_REQUEST in message:
            hint = "check the endpoint; plain http:// needs AWS_ALLOW_HTTP=true (for Azure, AZURE_ALLOW_HTTP)"
            raise PermanentStorageError(message, hint=hint) from None
        if _WRONG_REGION.search(str(error)):
            raise PermanentStorageError(message, hint="set AWS_REGION to the bucket's region") from None
        if isinstance(error, (PermissionDeniedError, UnauthenticatedError)) or _PERMANENT.search(str(error)):
            raise PermanentStorageError(message, hint=f"check `{setting}` and the credentials") from None
        raise StorageError(message) from None


def _upload_body(chunks: Iterator[bytes]) -> bytes | Iterator[bytes]:
    """Buffer a small file: obstore sends every iterator as a multipart upload, which takes three requests."""
    head = bytearray()
    for chunk in chunks:
        head += chunk
        if len(head) > PART_BYTES:
            return chain([bytes(head)], chunks)
    return bytes(head)


def _new_name(sha256: str, is_encrypted: bool) -> str:
    return f"{sha256}/{token_hex(8)}{ENCRYPTED_SUFFIX if is_encrypted else ''}"


def _summarize_error(error: Exception) -> str:
    """Return an error's first line and code, omitting the response body, which may echo the request."""
    text, code = str(error), _CODE.search(str(error))
    line = text.partition("\n")[0].partition("<")[0].rstrip(" :")
    return f"{line} ({code[1]})" if code else line
