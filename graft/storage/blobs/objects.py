"""The artifact store for S3, Google Cloud Storage, Azure or a shared directory::

    LOCATION/
      owner              the cluster that owns these files
      SHA256/1f0c9a…     the contents, under a new name for each upload; it ends in `.enc` if they are encrypted
      key                the key of the encrypted objects, wrapped by the master key

Objects cannot be locked, and members upload, pin and remove them concurrently. So an object is never refreshed in
place: pinning makes a server-side copy under a new name, and removal deletes only names that were old when listed.
Objects younger than `MIN_AGE_SECONDS` are never removed, so the copy survives.

`obstore` is imported on demand and reads credentials from the environment.

It does not read AWS profiles, so this module does. Keys are reloaded to pick up rotated ones.
"""

from __future__ import annotations

import hashlib
import logging
import math
import os
import re
import tempfile
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from configparser import ConfigParser, Error
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import chain
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING, Any, Final

from attrs import frozen

from graft.errors import KeyUnavailable, StorageError, StoreCorrupt, UsageError
from graft.interfaces import Blob, BlobStore
from graft.plan.artifacts import HASH
from graft.platform.disks import sync_file
from graft.platform.files import sync_directory
from graft.storage.blobs.common import BLOB_CHUNK_BYTES, RECOVERY_HINT, Pins, check_content

TIMEOUT: Final = "5m"  # per request; the default of 30 s is too short for parallel parts on a slow link
PREFIXES: Final = {"s3": "AWS", "gs": "GOOGLE", "az": "AZURE"}
OPTIONS: Final = (
    *("allow_http", "allow_invalid_certificates", "default_content_type", "randomize_addresses", "user_agent"),
    *("timeout", "connect_timeout", "read_timeout", "pool_idle_timeout", "pool_max_idle_per_host"),
    *("proxy_url", "proxy_ca_certificate", "proxy_excludes", "http1_only", "http2_only", "http2_max_frame_size"),
    *("http2_keep_alive_interval", "http2_keep_alive_timeout", "http2_keep_alive_while_idle"),
)


def client_options(url: str, endpoint: str = "") -> dict[str, str] | None:
    """Return the options for the store at `url`: Graft's defaults, overridden by the environment.

    Passing any option makes `obstore` discard those that it read from the environment (`AWS_PROXY_URL`, …), so they are
    read again here.
    """
    prefix = PREFIXES.get(url.partition(":")[0])
    if prefix is None:
        return None
    options = {"timeout": TIMEOUT}
    endpoints = (os.environ.get(f"{prefix}_ENDPOINT{suffix}", "") for suffix in ("", "_URL", "_URL_S3"))
    if any(address.startswith("http://") for address in (endpoint, *endpoints)):
        options["allow_http"] = "true"
    return options | {name: value for name in OPTIONS if (value := os.environ.get(f"{prefix}_{name.upper()}"))}


if TYPE_CHECKING:
    from obstore.store import S3Credential

log = logging.getLogger("graft.blobs")

REFRESH_INTERVAL: Final = timedelta(minutes=15)
OVERRIDING_VARIABLES: Final = (
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)
UNSUPPORTED_SETTINGS: Final = ("role_arn", "sso_session", "sso_start_url", "login_session", "credential_process")
FILE: Final = "~/.aws/credentials"
CONFIG_FILE: Final = "~/.aws/config"
_HINT: Final = "set AWS_PROFILE to a profile with keys, or set the variables from `aws configure export-credentials`"


def aws_options(environment: Mapping[str, str] = os.environ) -> dict[str, Any]:
    """Return the arguments for an S3 store that the profile adds to the environment. Raises UsageError."""
    options: dict[str, Any] = {}
    if provider := aws_credentials(environment):
        options["credential_provider"] = provider
    try:
        profile = _Profile(environment).settings()
    except UsageError:  # the environment has the credentials, or `aws_credentials` would have raised
        return options
    if profile.get("region") and not (environment.get("AWS_REGION") or environment.get("AWS_DEFAULT_REGION")):
        options["region"] = profile["region"]
    has_endpoint = any(environment.get(f"AWS_ENDPOINT{suffix}") for suffix in ("", "_URL", "_URL_S3"))
    if provider and profile.get("endpoint_url") and not has_endpoint:  # other credentials are for another service
        options["endpoint"] = profile["endpoint_url"]
    return options


def aws_credentials(environment: Mapping[str, str] = os.environ) -> Callable[[], S3Credential] | None:
    """Return a provider of the profile's keys, or None to use the environment or the machine's role.

    Raises UsageError if `AWS_PROFILE` selects a profile that cannot be used.
    """
    if any(environment.get(name) for name in OVERRIDING_VARIABLES):
        return None
    profile = _Profile(environment)
    settings = profile.settings()
    has_keys = "aws_access_key_id" in settings
    if unsupported := [name for name in UNSUPPORTED_SETTINGS if name in settings]:
        problem = f"the AWS profile {profile.name} has `{unsupported[0]}`, which Graft does not support"
        if profile.is_selected and not has_keys:
            raise UsageError(problem, hint=_HINT)
        log.warning("%s, so it uses %s; %s", problem, "the profile's keys" if has_keys else "the machine's role", _HINT)
    if not has_keys and (profile.config or not profile.is_selected):
        return None
    profile.read_keys()
    return profile.read_keys


class _Profile:
    """The profile that `AWS_PROFILE` selects, or the default one."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self.name, self.is_selected = environment.get("AWS_PROFILE") or "default", bool(environment.get("AWS_PROFILE"))
        self._file = os.path.expanduser(environment.get("AWS_SHARED_CREDENTIALS_FILE") or FILE)
        self._config_file = os.path.expanduser(environment.get("AWS_CONFIG_FILE") or CONFIG_FILE)
        self.config: dict[str, str] = {}

    def settings(self) -> dict[str, str]:
        """Read both files. The credentials file takes precedence."""
        section = _read_sections(self._file).get(self.name, {})
        try:
            sections = _read_sections(self._config_file)
        except UsageError as error:
            if self.is_selected and not section:
                raise
            log.warning("%s, so it is ignored", error.message)
            sections = {}
        self.config = sections.get(f"profile {self.name}") or {}
        if self.name == "default":
            self.config = sections.get("default", {}) | self.config
        if "aws_access_key_id" in section:
            self.config.pop("aws_session_token", None)  # it belongs to other keys
        return self.config | section

    def read_keys(self) -> S3Credential:
        settings = self.settings()
        try:
            return {
                "access_key_id": settings["aws_access_key_id"],
                "secret_access_key": settings["aws_secret_access_key"],
                "token": settings.get("aws_session_token"),
                "expires_at": datetime.now(UTC) + REFRESH_INTERVAL,
            }
        except KeyError:
            message = f"{self._file} has no keys for profile {self.name}"
            raise UsageError(message, hint=f"add them there or to {self._config_file}, or unset AWS_PROFILE") from None


def _read_sections(file: str) -> dict[str, dict[str, str]]:
    """Return the sections of an INI file, or none if it is missing. `[profile "a"]` is the same as `[profile a]`."""
    parser = ConfigParser(interpolation=None)
    try:
        if os.path.isfile(file):
            parser.read(file, encoding="utf-8-sig")
    except Error, UnicodeDecodeError:  # their messages may quote a line
        raise UsageError(f"{file} is not a valid INI file") from None
    return {" ".join(name.replace('"', "").split()): dict(parser[name]) for name in parser.sections()}


if TYPE_CHECKING:
    from obstore.store import ObjectStore

    from graft.security.keys.keyring import Keyring
    from graft.storage.blobs.encryption import BlobCipher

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
        from graft.storage.blobs.encryption import BlobCipher

        return BlobCipher(self._key(create=create))

    def rewrap_key(self) -> None:
        """Atomically wrap the location's key with the current master key. Raises StorageError."""
        if self.keyring is not None and self._get(KEY) is not None:
            wrapped, name = self.keyring.envelopes.encrypt(self._key()), f"{KEY}.{token_hex(8)}"
            with translate_errors(self.location):
                if self._directory is None:  # A bucket's put is atomic, whereas its rename is a copy that may fail.
                    self._store.put(KEY, wrapped)
                    return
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
            return self._put(iter(lambda: file.read(BLOB_CHUNK_BYTES), b""), digest.hexdigest(), part)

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
            from graft.security.keys.streams import encrypt_stream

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

    def read(self, sha256: str, offset: int = 0) -> Iterator[bytes]:
        while True:
            copies = self._copies([sha256]) if HASH.fullmatch(sha256) else {}
            if not copies:
                raise StoreCorrupt(f"the stored file {sha256[:80]} is missing from {self.location}", hint=RECOVERY_HINT)
            copy = _newest_complete(copies[sha256])
            with suppress(_CopyDeleted):
                for chunk in (self._decrypt if copy.is_encrypted else self._download)(copy, offset):
                    yield chunk
                    offset += len(chunk)
                return

    def _decrypt(self, copy: _Copy, offset: int) -> Iterator[bytes]:
        from graft.storage.blobs.encryption import seekable_file

        with self._cipher().open(seekable_file(partial(self._download, copy), copy.size)) as file:
            file.seek(min(offset, copy.size))
            yield from iter(partial(file.read, BLOB_CHUNK_BYTES), b"")

    def _download(self, copy: _Copy, offset: int) -> Iterator[bytes]:
        import obstore

        while offset < copy.size:
            with translate_errors(self.location):
                try:
                    end = min(offset + RANGE_BYTES, copy.size)
                    data = memoryview(obstore.get_range(self._store, copy.name, start=offset, end=end))
                except FileNotFoundError:
                    raise _CopyDeleted from None
            for start in range(0, len(data), BLOB_CHUNK_BYTES):
                yield bytes(data[start : start + BLOB_CHUNK_BYTES])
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

        newest = _newest_complete(copies)
        try:
            name = _new_name(newest.name.partition("/")[0], newest.is_encrypted)
            obstore.copy(self._store, newest.name, name)
            self._sync(name)
            # S3 may report a failed copy with status 200, and Azure may only have started it.
            if self._store.head(name)["size"] != newest.size:
                self._store.delete(name)
                return False
            obstore.delete(self._store, [copy.name for copy in copies])
        except BaseError, FileNotFoundError:
            return False  # already removed, or not copied; the caller uploads it again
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


def _newest_complete(copies: list[_Copy]) -> _Copy:
    """Return the newest of a file's objects, skipping copies in progress, which Azure lists as empty."""
    return next((copy for copy in reversed(copies) if copy.size), copies[-1])


def _new_name(sha256: str, is_encrypted: bool) -> str:
    return f"{sha256}/{token_hex(8)}{ENCRYPTED_SUFFIX if is_encrypted else ''}"


def _summarize_error(error: Exception) -> str:
    """Return an error's first line and code, omitting the response body, which may echo the request."""
    text, code = str(error), _CODE.search(str(error))
    line = text.partition("\n")[0].partition("<")[0].rstrip(" :")
    return f"{line} ({code[1]})" if code else line
