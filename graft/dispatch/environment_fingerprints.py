"""Fingerprints of the environments of local runs: one small file per run in `DATA/environments`.

The file marks a run as local, so that the next owner of the directory does not continue it in its own environment. It
holds the names of the variables with a salted 24-bit digest of each value, which reveals which of them have changed.
It also holds the run's working directory, and the path that the data directory had when the run started.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import lru_cache
from hashlib import blake2b
from pathlib import Path
from typing import Final

import msgspec

from graft.ids import HOOK_MARK
from graft.platform.disks import sync_file
from graft.platform.files import sync_directory
from graft.storage.failures import translate
from graft.usercode.environments import ENV_FILE_VARIABLE
from graft.worker.hosts.caller import CallerEnvironment, is_session_variable

ENVIRONMENTS: Final = "environments"
INTERPRETER: Final = "the Python interpreter"
DIGEST_BYTES: Final = 3

SYSTEMD_VARIABLES: Final = frozenset(
    (
        *("SYSTEMD_EXEC_PID", "MAINPID", "MAINPIDFDID", "MANAGERPID", "MANAGERPIDFDID", "NOTIFY_SOCKET", "FDSTORE"),
        *("LISTEN_PID", "LISTEN_PIDFDID", "LISTEN_FDS", "LISTEN_FDNAMES", "WATCHDOG_PID", "WATCHDOG_USEC"),
        *("MEMORY_PRESSURE_WATCH", "MEMORY_PRESSURE_WRITE", "SERVICE_RESULT", "EXIT_CODE", "EXIT_STATUS"),
        *("TRIGGER_UNIT", "TRIGGER_PATH", "TRIGGER_TIMER_REALTIME_USEC", "TRIGGER_TIMER_MONOTONIC_USEC"),
        *("MONITOR_SERVICE_RESULT", "MONITOR_EXIT_CODE", "MONITOR_EXIT_STATUS", "MONITOR_INVOCATION_ID"),
        *("MONITOR_UNIT", "DEBUG_INVOCATION"),
    )
)
"""Variables that describe one start of a unit. They are not session variables, which the cache ignores too."""


def counts_as_change(name: str) -> bool:
    """Return whether two environments differ if this variable does."""
    return name not in SYSTEMD_VARIABLES and not is_session_variable(name)


def root_run_id(run_id: str) -> str:
    """Return the id of the run whose environment applies: a hook shares that of the run that triggered it."""
    return run_id.partition(HOOK_MARK)[0]


@lru_cache(maxsize=1024)
def name_of(variable: bytes) -> str:
    """Return a variable's name as a fingerprint stores it."""
    return variable.decode(errors="backslashreplace")


class Fingerprint(msgspec.Struct, frozen=True):
    """Salted digests by variable name."""

    salt: bytes
    digests: dict[str, bytes]
    owner_pid: int = 0  # of the process that has the environment in memory
    env_files: bytes = b""  # the paths from `--env-file`, which are read again when the run continues
    directory: bytes = b""  # empty if an earlier release started the run
    is_on_server: bool = False  # the run has moved to the server's environment, and only `directory` remains
    data: bytes = b""  # empty if an earlier release started the run

    @classmethod
    def of(cls, environment: CallerEnvironment, salt: bytes | None = None, data: bytes = b"") -> Fingerprint:
        salt = os.urandom(16) if salt is None else salt
        values = {name_of(name): value for name, value in environment.variables.items()}
        values[INTERPRETER] = os.path.dirname(environment.interpreter)  # `python` and `python3` are the same
        digests = {name: blake2b(salt + value, digest_size=DIGEST_BYTES).digest() for name, value in values.items()}
        return cls(salt, digests, os.getpid(), values.get(ENV_FILE_VARIABLE, b""), environment.directory, data=data)

    def with_directory(self, environment: CallerEnvironment) -> CallerEnvironment:
        """Return `environment` with the run's working directory, unless that no longer exists."""
        if self.directory == environment.directory or not os.path.isdir(self.directory):
            return environment
        variables = environment.variables | {b"PWD": self.directory}
        return msgspec.structs.replace(environment, directory=self.directory, variables=variables)

    def differences(self, environment: CallerEnvironment) -> list[str]:
        """Return the names of the variables that are changed, added or missing in `environment`."""
        changed = self.digests.items() ^ Fingerprint.of(environment, self.salt).digests.items()
        return sorted({name for name, _ in changed if counts_as_change(name)})


class FingerprintFiles:
    """The fingerprints of a data directory. Only its owner writes them."""

    def __init__(self, data: Path) -> None:
        self._directory = data.absolute() / ENVIRONMENTS
        # The previous owner may have left files that it had not synced.
        self._has_unsynced = True
        self._unsynced_files: set[Path] = set()

    def _path(self, run_id: str) -> Path:
        return self._directory / blake2b(root_run_id(run_id).encode(), digest_size=16).hexdigest()

    def read(self, run_id: str) -> Fingerprint | None:
        """Return None unless the run is local."""
        fingerprint = self.load(run_id)
        return None if fingerprint is None or fingerprint.is_on_server else fingerprint

    def load(self, run_id: str) -> Fingerprint | None:
        """Return None unless the run has ever been local. A damaged fingerprint matches no environment."""
        try:
            return msgspec.msgpack.decode(self._path(run_id).read_bytes(), type=Fingerprint)
        except FileNotFoundError:
            return None
        except OSError, ValueError:
            return Fingerprint(b"", {})

    def write(self, run_id: str, fingerprint: Fingerprint, *, sync: bool = True) -> None:
        """Store a fingerprint. Raises StorageError.

        Without `sync`, it is synced by the next call of that method, or before a removal.
        """
        path = self._path(run_id)
        data = msgspec.msgpack.encode(fingerprint)
        try:
            if not self._directory.exists():
                self._directory.mkdir(mode=0o700, exist_ok=True)
                sync_directory(self._directory.parent)
            if path.exists():  # A power loss must leave one of the versions, and other runs may share the file.
                unfinished = self._directory / ".new"
                unfinished.write_bytes(data)
                _sync_content(unfinished)
                unfinished.replace(path)
            else:
                path.write_bytes(data)
                self._unsynced_files.add(path)
            self._has_unsynced = True
        except OSError as error:
            raise translate(error, self._directory.parent) from error
        if sync:
            self.sync()

    def share(self, other: str, run_id: str) -> bool:
        """Give a new run the file of another, which needs no second sync. Return False if that is impossible."""
        try:
            os.link(self._path(other), self._path(run_id))
        except OSError:
            return False
        self._has_unsynced = True
        return True

    def sync(self) -> None:
        """Make all new fingerprints durable. Raises StorageError."""
        try:
            self._sync()
        except OSError as error:
            raise translate(error, self._directory.parent) from error

    def remove(self, run_id: str) -> None:
        path = self._path(run_id)
        with suppress(OSError):
            if path.exists():
                self._sync()
                path.unlink()

    def _sync(self) -> None:
        if self._has_unsynced:
            for path in self._unsynced_files:
                with suppress(FileNotFoundError):
                    _sync_content(path)
            self._unsynced_files.clear()
            sync_directory(self._directory)
            self._has_unsynced = False


def _sync_content(path: Path) -> None:
    with open(path, "rb", buffering=0) as file:
        sync_file(file.fileno())
