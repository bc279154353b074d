"""The ports and directories that are reserved for the services of steps.

A reservation is a locked file `$TMPDIR/graft-services-UID/PORT.lock`, next to the service's directory `PORT`. The lock
keeps the user's other workers from choosing a port that its service has not bound yet. The kernel releases it when the
worker dies, so any process can recognize an abandoned directory, even after a reboot.

The supervisor loads this module standalone, by its file name, so it must import very little at first.
"""

# ruff: noqa: SIM105  (contextlib would add 3 ms to a 12 ms start-up)

from __future__ import annotations

import errno
import os
import stat

PORTS = range(20_000, 30_000)
"""The ports of services. Higher ones may be taken by an outgoing connection or by Kubernetes at any moment."""

MAX_TRIES = 200
LOCK_SUFFIX = ".lock"


class Reservation:
    """A port and a directory, which belong to this process until it calls `release` or dies."""

    def __init__(self, root: str, port: int) -> None:
        """Take the lock. Raises BlockingIOError or FileNotFoundError if another process is first, or any OSError."""
        import fcntl

        self.port = port
        self.directory = os.path.join(root, str(port))
        self._lock_path = self.directory + LOCK_SUFFIX
        self._lock = os.open(self._lock_path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if not os.path.samestat(os.fstat(self._lock), os.stat(self._lock_path)):
                raise BlockingIOError(errno.EAGAIN, "the lock file was replaced")
            # An empty root may be removed and recreated, but from now on it holds the lock file.
            _check_owner(root)
        except OSError:
            os.close(self._lock)
            raise

    def release(self) -> None:
        """Remove the directory and give up the port. Raises OSError if files remain."""
        try:
            _remove_tree(self.directory)
            os.unlink(self._lock_path)
        finally:
            os.close(self._lock)
        try:
            os.rmdir(os.path.dirname(self.directory))
        except OSError:  # It holds other reservations.
            pass


def reserve() -> Reservation:
    """Reserve a free TCP port and an empty directory. Raises OSError."""
    import random

    remove_abandoned()
    root = _root()
    for port in filter(_is_free, random.SystemRandom().sample(PORTS, MAX_TRIES)):
        try:
            os.makedirs(root, 0o700, exist_ok=True)
            _check_owner(root)
            os.chmod(root, 0o711)  # A service may hand its directory to another user.
            reservation = Reservation(root, port)
        except BlockingIOError, FileNotFoundError, FileExistsError:
            continue
        try:
            os.mkdir(reservation.directory, 0o700)
        except OSError:
            reservation.release()
            raise
        return reservation
    raise OSError(errno.EADDRINUSE, f"no port from {PORTS[0]} to {PORTS[-1]} could be reserved in {root}")


def remove_abandoned() -> None:
    """Remove the directories whose workers have died, as far as possible."""
    root = _root()
    try:
        _check_owner(root)
        names = {name.removesuffix(LOCK_SUFFIX) for name in os.listdir(root)}
    except OSError:
        return
    for name in filter(str.isdecimal, names):
        try:
            Reservation(root, int(name)).release()
        except OSError:  # It is in use, or a later call will try again.
            pass


def _root() -> str:
    parent = os.environ.get("TMPDIR", "")
    if not (os.path.isabs(parent) and os.path.isdir(parent)):
        parent = "/tmp"
    return os.path.join(parent, f"graft-services-{os.geteuid()}")


def _check_owner(root: str) -> None:
    status = os.lstat(root)
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid():
        raise PermissionError(errno.EACCES, f"{root} is not a directory of this user; remove it, or set TMPDIR")


def _is_free(port: int) -> bool:
    import socket

    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def _remove_tree(path: str) -> None:
    """Remove whatever is at `path`, including read-only directories, without following links."""
    import shutil

    if os.path.islink(path) or os.path.isfile(path):
        os.unlink(path)
    elif os.path.isdir(path):
        try:
            shutil.rmtree(path)
        except PermissionError:
            _make_writable(path)
            shutil.rmtree(path)


def _make_writable(directory: str) -> None:
    os.chmod(directory, 0o700)
    for entry in list(os.scandir(directory)):
        if entry.is_dir(follow_symlinks=False):
            _make_writable(entry.path)
