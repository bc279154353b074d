"""Landlock, with which an unprivileged Linux thread gives up access for itself and its future threads and children.

The constants come from `linux/landlock.h`. A restriction cannot be lifted, and does not apply to files that are already
open. Reading is never restricted here.
"""

from __future__ import annotations

import ctypes
import os
import stat
import struct
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from typing import Final, NamedTuple

from graft.platform import LINUX

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446  # system calls
_GET_VERSION = _RULE_PATH_BENEATH = 1
_PR_SET_NO_NEW_PRIVS = 38
_WRITE_FILE, _TRUNCATE, _RESOLVE_UNIX = 1 << 1, 1 << 14, 1 << 16
_CHANGE_DIRECTORY = sum(1 << bit for bit in range(4, 14))  # REMOVE_*, MAKE_* and REFER


FILES: Final = "file writes"
TRUNCATION: Final = "truncation"


class _Feature(NamedTuple):
    """The rights that an ABI version added. `name` is the kind of access that they govern."""

    version: int
    name: str
    files: int = 0
    network: int = 0
    scopes: int = 0


_FEATURES: Final = (
    _Feature(2, FILES, files=_WRITE_FILE | _CHANGE_DIRECTORY),  # version 1 forbids moves between directories
    _Feature(3, TRUNCATION, files=_TRUNCATE),
    _Feature(4, "TCP", network=0b0011),
    _Feature(6, "signals", scopes=0b11),  # and abstract Unix sockets
    _Feature(9, "Unix sockets", files=_RESOLVE_UNIX),
    _Feature(10, "UDP", network=0b1100),
)


def restrict_thread(writable: Iterable[str], *, only_files: bool = False) -> list[str]:
    """Deny writes outside the `writable` paths, and whatever else the kernel can. Return the kinds of access denied.

    Without a usable Landlock, nothing changes and the list is empty.
    """
    features = [feature for feature in _FEATURES if feature.version <= abi_version()]
    if only_files:
        features = [feature for feature in features if feature.name in (FILES, TRUNCATION)]
    # Some kernels with backports, such as those of RHEL 9, reject a feature of the version that they report.
    while features and (ruleset := _create_ruleset(features)) < 0:
        features.pop()
    if not features:
        return []
    try:
        for path in writable:
            _allow(ruleset, path, sum(feature.files for feature in features))
        forbid_new_privileges()
        is_restricted = system_call(_RESTRICT_SELF, ruleset, 0) == 0
    finally:
        os.close(ruleset)
    return [feature.name for feature in features if is_restricted]


@cache
def abi_version() -> int:
    """Return the kernel's version of Landlock, or 0 if it has none."""
    return max(0, system_call(_CREATE_RULESET, 0, 0, _GET_VERSION)) if LINUX else 0


def _create_ruleset(features: list[_Feature]) -> int:
    files = sum(feature.files for feature in features)
    network = sum(feature.network for feature in features)
    scopes = sum(feature.scopes for feature in features)
    attributes = struct.pack("=QQQ", files, network, scopes)  # an older kernel accepts trailing zeros
    return system_call(_CREATE_RULESET, attributes, len(attributes), 0)


def _allow(ruleset: int, path: str, rights: int) -> None:
    """Grant rights beneath a path. The kernel refuses a rule for a pipe, which needs none."""
    with suppress(FileNotFoundError):
        descriptor = os.open(path, os.O_PATH | os.O_CLOEXEC)
        rights &= ~_RESOLVE_UNIX if stat.S_ISDIR(os.fstat(descriptor).st_mode) else _WRITE_FILE | _TRUNCATE
        system_call(_ADD_RULE, ruleset, _RULE_PATH_BENEATH, struct.pack("=Qi", rights, descriptor), 0)
        os.close(descriptor)


def forbid_new_privileges() -> None:
    """Disable setuid programs, as the kernel requires before an unprivileged thread confines itself."""
    ctypes.CDLL(None).prctl(_PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def system_call(*arguments: int | bytes) -> int:
    """Make a system call by its number. Return its result, or a negated error number."""
    words = (ctypes.c_long(argument) if isinstance(argument, int) else argument for argument in arguments)
    result = int(ctypes.CDLL(None, use_errno=True).syscall(*words))
    return -ctypes.get_errno() if result < 0 else result
